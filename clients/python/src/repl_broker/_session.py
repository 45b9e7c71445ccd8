"""Failover: which node a request goes to, with which token, and when it is tried again."""

import logging
import math
import random
import re
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import TypeAlias

import httpx

from ._errors import RefusedError, UnavailableError, error_of
from ._io import IO
from ._json import Codec
from ._patience import Patience

# Bounds of the random wait after the first failure and after many, in seconds. It doubles in between.
BACKOFF_MIN, BACKOFF_MAX = 0.2, 15.0

TokenSource: TypeAlias = str | Callable[[], str | Awaitable[str]] | None

log = logging.getLogger("repl_broker")


class Session:
    """What the operations of a client share. It needs no lock: a race costs one more attempt, or one more token."""

    def __init__(
        self, io: IO, urls: Iterable[str], token: TokenSource, timeout: float, keep_alive: float, codec: Codec
    ) -> None:
        self.io = io
        self.nodes = Nodes(urls)
        self.token = Token(io, token)
        self.timeout = timeout
        self.keep_alive = keep_alive
        self.codec = codec


class Nodes:
    """A client stays with a random node until it fails, and then takes the one whose last failure is the oldest."""

    def __init__(self, urls: Iterable[str]) -> None:
        urls = [url.rstrip("/") for url in urls]
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError("the broker needs one or more URLs that begin with http:// or https://")
        random.shuffle(urls)
        self._failed_at = dict.fromkeys(urls, -math.inf)

    def __len__(self) -> int:
        return len(self._failed_at)

    def choose(self) -> str:
        return min(self._failed_at, key=self._failed_at.__getitem__)

    def failed(self, url: str) -> None:
        self._failed_at[url] = time.monotonic()


class Token:
    """A token, or the last one that the application's function has returned."""

    def __init__(self, io: IO, source: TokenSource) -> None:
        self._io = io
        self._source = source
        self._fetched: str | None = None

    async def get(self, patience: Patience) -> str | None:
        if not callable(self._source):
            return self._source
        if (token := self._fetched) is None:
            try:
                result = self._source()
                token = await self._io.within(patience.left, result) if isinstance(result, Awaitable) else result
                self._fetched = token
            except Exception as error:
                raise UnavailableError("no-way", f"`token` raised {error!r}") from error
        return token

    def is_current(self, token: str | None) -> bool:
        return self._fetched == token

    def discard(self, token: str | None) -> bool:
        """Forgets a token that the broker no longer takes. Returns whether another one can be fetched."""
        if self.is_current(token):
            self._fetched = None
        return callable(self._source)


class Attempts:
    """The attempts at one operation, or at those of one queue, each in a block of its own:

        while True:
            await attempts.wait(patience)
            with attempts:
                return await attempts.request(…)

    If another attempt may help, leaving the block swallows the error.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._failure: UnavailableError | None = None
        self._failures = 0
        self._is_token_renewed = False
        # How many more tokens are tried, once one was invalid.
        self._tokens_left: int | None = None
        self._not_before: dict[str, float] = {}
        self._url = self._failed_url = session.nodes.choose()
        self._started_at = self._next_at = -math.inf
        self._token: str | None = None

    def check(self, patience: Patience) -> float:
        """Returns the seconds until the next attempt. Raises the last failure if that is too late."""
        wait = max(0, self._next_at - time.monotonic())
        if self._failure and self._failure.code == "publish-rate":
            patience.excuse(wait)
        if wait >= patience.left or (self._failure and not patience.allows_retries):
            raise self.failure
        return wait

    async def wait(self, patience: Patience) -> None:
        """As `check`, and waits that long."""
        wait = self.check(patience)
        if self._failure:
            # A single failure is routine: a node is restarted, or a token expires.
            level = logging.WARNING if self._failures > 1 else logging.INFO
            node = httpx.URL(self._failed_url).netloc.decode()
            log.log(level, "%s: %s; retrying in %.1f s", node, self._failure, wait)
            await self._session.io.sleep(wait)

    @property
    def failure(self) -> UnavailableError:
        """What is raised when patience runs out."""
        return self._failure or UnavailableError("timeout", "no node has answered in time")

    async def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, Sequence[str]],
        headers: Mapping[str, str],
        content: bytes,
        patience: Patience,
    ) -> bytes:
        """Returns the body of a successful response."""
        io, url = self._session.io, self._url + path
        headers = await self._authorized(headers, patience)
        # With no other node to try, leaving a slow one would only begin the wait anew.
        share = patience.share if len(self._session.nodes) > 1 else max(patience.share, patience.left)
        timeout = min(self._session.timeout, share)

        async def exchange() -> bytes:
            response = await self._send(method, url, params=query, headers=headers, content=content, timeout=timeout)
            return await _read_and_close(io, response)

        try:
            return await io.within(patience.left, exchange())
        except TimeoutError:
            raise self.failure from self.failure.__cause__

    async def get(
        self, path: str, query: Mapping[str, Sequence[str]], headers: Mapping[str, str], silence: float
    ) -> httpx.Response:
        """Returns a successful response, which the caller reads and closes. It may pause for `silence` seconds."""
        headers = await self._authorized(headers, Patience())
        timeout = httpx.Timeout(self._session.timeout, read=silence)
        return await self._send("GET", self._url + path, params=query, headers=headers, timeout=timeout)

    def made_progress(self) -> None:
        """The next failure counts as the first."""
        self._failure, self._failures = None, 0
        self._forget_refusals()

    def discard_token(self) -> bool:
        return self._session.token.discard(self._token)

    def __enter__(self) -> None:
        self._started_at = time.monotonic()

    def __exit__(self, _type: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        match error:
            case RefusedError() if self._may_try_another_token(error):
                self._is_token_renewed = True
                return self.discard_token()
            case UnavailableError():
                self._back_off(error)
            case httpx.RequestError():
                code = "timeout" if isinstance(error, httpx.TimeoutException) else "unreachable"
                failure = UnavailableError(code, repr(error))
                failure.__cause__ = error
                self._back_off(failure)
            case _:
                return False
        return True

    def _may_try_another_token(self, refusal: RefusedError) -> bool:
        if refusal.code != "invalid-token":
            # A topic for which a token has no right at all is "not found".
            return (refusal.status in (401, 403) or refusal.code == "topic-not-found") and not self._is_token_renewed
        # A revocation may hit any token that was requested before this refusal: a renewed one, and its successor too.
        if self._tokens_left is None:
            self._tokens_left = 1 if self._session.token.is_current(self._token) else 2
        self._tokens_left -= 1
        return self._tokens_left >= 0

    def _forget_refusals(self) -> None:
        self._is_token_renewed, self._tokens_left = False, None

    async def _authorized(self, headers: Mapping[str, str], patience: Patience) -> Mapping[str, str]:
        token = self._token = await self._session.token.get(patience)
        return {**headers, "Authorization": _bearer(token)} if token else headers

    async def _send(self, method: str, url: str, **options: object) -> httpx.Response:
        response = await self._session.io.send(method, url, **options)
        if not response.is_success:
            await _read_and_close(self._session.io, response)
            raise error_of(response)
        return response

    def _back_off(self, error: UnavailableError) -> None:
        """Chooses the next node, and when it may be tried."""
        nodes, now = self._session.nodes, time.monotonic()
        self._failed_url = self._url
        self._not_before[self._url] = now + error.retry_after
        # "Too many requests" is about the user, not the node.
        if error.status != 429:
            nodes.failed(self._url)
            self._url = nodes.choose()
        backoff = random.uniform(0, min(BACKOFF_MIN * 2 ** min(self._failures, 16), BACKOFF_MAX))
        # Waiting for a silent node counts as backoff.
        since = self._started_at if error.code == "timeout" else now
        self._next_at = max(since + backoff, self._not_before.get(self._url, now))
        self._failure, self._failures = error, self._failures + 1
        self._forget_refusals()


async def _read_and_close(io: IO, response: httpx.Response) -> bytes:
    try:
        return await io.read(response)
    finally:
        await io.close(response)


def _bearer(token: str) -> str:
    # The error of httpx would quote the token.
    if not re.fullmatch("[!-~]+", token.strip()):
        raise ValueError("the token contains a space, a line break or another character that no token has")
    return f"Bearer {token.strip()}"
