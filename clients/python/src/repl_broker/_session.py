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

from ._errors import RefusedError, ReplError, UnavailableError, error_of
from ._io import IO

# Bounds of the random wait after the first failure and after many, in seconds. It doubles in between.
BACKOFF_MIN, BACKOFF_MAX = 0.2, 15.0

TokenSource: TypeAlias = str | Callable[[], str | Awaitable[str]] | None

log = logging.getLogger("repl_broker")


class DefaultPatience(float):
    """Seconds of patience that the caller has not chosen. Waiting for the publish rate doesn't use them up."""


class Session:
    """What the operations of a client share. It needs no lock: a race costs one more attempt, or one more token."""

    def __init__(self, io: IO, urls: Iterable[str], token: TokenSource, timeout: float, keep_alive: float) -> None:
        self.io = io
        self.nodes = Nodes(urls)
        self.token = Token(token)
        self.timeout = timeout
        self.keep_alive = keep_alive


class Nodes:
    """A client stays with a random node until it fails, and then takes the one whose last failure is the oldest."""

    def __init__(self, urls: Iterable[str]) -> None:
        urls = [url.rstrip("/") for url in urls]
        if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
            raise ValueError("the broker needs one or more URLs that begin with http:// or https://")
        random.shuffle(urls)
        self._failed_at = dict.fromkeys(urls, -math.inf)

    def choose(self) -> str:
        return min(self._failed_at, key=self._failed_at.__getitem__)

    def failed(self, url: str) -> None:
        self._failed_at[url] = time.monotonic()


class Token:
    """A token, or the last one that the application's function has returned."""

    def __init__(self, source: TokenSource) -> None:
        self._source = source
        self._fetched: str | None = None

    async def get(self) -> str | None:
        if not callable(self._source):
            return self._source
        if (token := self._fetched) is None:
            try:
                result = self._source()
                token = self._fetched = await result if isinstance(result, Awaitable) else result
            except Exception as error:
                raise UnavailableError("no-way", f"`token` raised {error!r}") from error
        return token

    def discard(self, token: str | None) -> bool:
        """Forgets a token that the broker no longer takes. Returns whether another one can be fetched."""
        if self._fetched == token:
            self._fetched = None
        return callable(self._source)


class Attempts:
    """The attempts at one operation, each in a block of its own:

        while True:
            async with attempts:
                response = await attempts.send(…)

    Leaving the block closes the response. If another attempt may help, it also swallows the error, and backs off.
    """

    def __init__(self, session: Session, patience: float = math.inf) -> None:
        self._session = session
        self._patience = patience
        self._started = time.monotonic(), time.time()
        self._limited = 0.0
        self._is_in_doubt = False
        self._failures = 0
        self._is_token_renewed = False
        self._not_before: dict[str, float] = {}
        self._url = session.nodes.choose()
        self._token: str | None = None
        self._response: httpx.Response | None = None
        self.is_repeated = False
        """Whether a request has been sent before."""

    @property
    def age(self) -> float:
        """Seconds since the start. One clock stands still while the machine sleeps, and the other may be set back."""
        return max(time.monotonic() - self._started[0], time.time() - self._started[1])

    @property
    def sent_age(self) -> float:
        """Seconds since the first attempt that may have taken effect."""
        return max(0, self.age - self._limited)

    async def send(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, Sequence[str]],
        headers: Mapping[str, str],
        content: bytes | None = None,
        silence: float | None = None,
    ) -> httpx.Response:
        """Returns a successful response, whose body is yet to be read. It may pause for `silence` seconds."""
        io, timeout = self._session.io, self._session.timeout
        if io.http.is_closed:
            raise ReplError("closed", "the client is closed")
        self._token = await self._session.token.get()
        request = io.http.build_request(
            method,
            self._url + path,
            params=query,
            headers={**headers, "Authorization": _bearer(self._token)} if self._token else headers,
            content=content,
            timeout=httpx.Timeout(timeout, read=silence or timeout),
        )
        self.is_repeated = True
        response = self._response = await io.send(request)
        if not response.is_success:
            await io.read(response)
            raise error_of(response)
        return response

    def made_progress(self) -> None:
        """The next failure counts as the first."""
        self._failures, self._is_token_renewed = 0, False

    def discard_token(self) -> bool:
        return self._session.token.discard(self._token)

    async def __aenter__(self) -> None:
        self._response = None

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        if self._response is not None:
            await self._session.io.close(self._response)
        match error:
            # A topic for which a token has no right at all is "not found".
            case RefusedError(status=401 | 403) | RefusedError(code="topic-not-found") if not self._is_token_renewed:
                self._is_token_renewed = True
                return self.discard_token()
            case UnavailableError():
                await self._back_off(error)
            case httpx.RequestError():
                code = "timeout" if isinstance(error, httpx.TimeoutException) else "unreachable"
                failure = UnavailableError(code, repr(error))
                failure.__cause__ = error
                await self._back_off(failure)
            case _:
                return False
        return True

    async def _back_off(self, error: UnavailableError) -> None:
        """Chooses the next node, and waits until it may be tried. Raises `error` if that would take too long."""
        nodes, failed, now = self._session.nodes, self._url, time.monotonic()
        self._not_before[failed] = now + error.retry_after
        # "Too many requests" is about the user, not the node.
        if error.status != 429:
            nodes.failed(failed)
            self._url = nodes.choose()
        backoff = random.uniform(0, min(BACKOFF_MIN * 2 ** min(self._failures, 16), BACKOFF_MAX))
        wait = max(backoff, self._not_before.get(self._url, now) - now)
        self._is_in_doubt |= error.code != "publish-rate"
        if not self._is_in_doubt:
            self._limited += wait
        if error.code == "publish-rate" and isinstance(self._patience, DefaultPatience):
            self._patience = DefaultPatience(self._patience + wait)
        if self.age + wait > self._patience:
            raise error
        # A single failure is routine: a node is restarted, or a token expires.
        level = logging.WARNING if self._failures else logging.INFO
        log.log(level, "%s: %s; retrying in %.1f s", httpx.URL(failed).netloc.decode(), error, wait)
        self._failures, self._is_token_renewed = self._failures + 1, False
        await self._session.io.sleep(wait)


def _bearer(token: str) -> str:
    # The error of httpx would quote the token.
    if not re.fullmatch("[!-~]+", token.strip()):
        raise ValueError("the token contains a space, a line break or another character that no token has")
    return f"Bearer {token.strip()}"
