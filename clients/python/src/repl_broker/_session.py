"""Failover: which node a request goes to, with which token, and when it is tried again."""

import json
import logging
import math
import random
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, TypeAlias, TypeVar

import httpx

from ._bearer import Token, TokenSource
from ._body import Body
from ._errors import RefusedError, UnavailableError, error_of, host_of, is_from_broker, not_a_broker
from ._io import IO
from ._json import Codec
from ._patience import Patience

# Bounds of the random wait after the first failure and after many, in seconds. It doubles in between.
BACKOFF_MIN, BACKOFF_MAX = 0.2, 15.0

# 64 kbit/s.
SLOWEST_LINK_BYTES_PER_SECOND = 8_000

# After timeouts, a `token` function gets up to this many times the client's `timeout`.
TOKEN_TIMEOUTS_MAX = 3

# No problem document is larger, and an error page may never end.
PROBLEM_BYTES_MAX = 256 * 1024

# A shorter token is no secret, and may well be a word of the text.
SECRET_CHARS_MIN = 16

T = TypeVar("T")

Reader: TypeAlias = Callable[[Any], T]
"""Takes the JSON of a success. It may fail in any way if that lacks the shape that the broker gives it."""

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
        self.is_live = False
        """Whether a broker has ever answered. From then on, what answers in its place is a passing fault."""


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
        # Doubles with each wait that was in vain, which may have been too short.
        self._timeout = session.timeout
        self._is_token_renewed = False
        # How many more tokens are tried, once one was invalid.
        self._tokens_left: int | None = None
        self._not_before: dict[str, float] = {}
        self._url = self._failed_url = session.nodes.choose()
        self._started_at = self._next_at = -math.inf
        self._token: str | None = None
        # The next attempt tries to replace it.
        self._doubted_token: str | None = None

    def check(self, patience: Patience) -> float:
        """Returns the seconds until the next attempt. Raises the last failure if that is too late."""
        wait = max(0, self._next_at - time.monotonic())
        if self._failure and self._failure.code == "publish-rate":
            patience.excuse(wait)
        if wait >= patience.left or (self._failure and not patience.allows_retries):
            raise self.failure
        # A gateway that has never let the client through is believed.
        is_shut_out = not self._session.is_live and self._url == self._failed_url
        if self._failure and is_shut_out and self._failure.retry_after > patience.left:
            raise self._failure
        return wait

    async def wait(self, patience: Patience) -> None:
        """As `check`, and waits that long."""
        wait = self.check(patience)
        if self._failure:
            # A single failure is routine: a node is restarted, or a token expires.
            is_routine = self._failures == 1 and self._failure.code != "buffered"
            by = f"{host_of(self._failed_url)}: " if is_from_broker(self._failure.problem) else ""
            level = logging.INFO if is_routine else logging.WARNING
            log.log(level, "%s%s; retrying in %.1f s", by, self._failure, wait)
            await self._session.io.sleep(wait)

    @property
    def failure(self) -> UnavailableError:
        """What is raised when patience runs out."""
        return self._failure or self.error("timeout", "no answer in time")

    @property
    def is_quick(self) -> bool:
        """Whether this attempt could have taken twice as long."""
        return time.monotonic() - self._started_at < self._session.timeout / 2

    def error(self, code: str, detail: str, retry_after: float = 0) -> UnavailableError:
        """Names the node of this attempt."""
        return UnavailableError(code, f"{host_of(self._url)}: {detail}", retry_after=retry_after)

    async def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, Sequence[str]],
        headers: Mapping[str, str],
        content: bytes,
        patience: Patience,
        read: Reader[T],
    ) -> T:
        """Returns what `read` makes of a successful response. A 204 counts as `None`."""
        session, url = self._session, self._url + path
        headers = await self._authorized(headers, patience)
        # Buffers and proxies take a body at once, and hide how slowly it travels on.
        upload = min(len(content) / SLOWEST_LINK_BYTES_PER_SECOND, self._timeout)
        # With no other node to try, leaving a slow one would only begin the wait anew.
        share = patience.share if len(session.nodes) > 1 else max(patience.share, patience.left)
        silence = httpx.Timeout(min(session.timeout + upload, share), connect=min(session.timeout, share))

        async def exchange() -> T:
            body = Body(content, patience) if content else None
            response = await self._send(method, url, body, patience, params=query, headers=headers, timeout=silence)
            text = await self._read_and_close(response, patience)
            try:
                return read(None if response.status_code == 204 else {**json.loads(text)})
            except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
                raise not_a_broker(response) from error

        try:
            result = await session.io.within(patience.left, exchange())
        except TimeoutError:
            # These say that nothing was stored, which this attempt has made uncertain.
            if self.failure.code in ("no-way", "publish-rate"):
                self._failure = None
            raise self.failure from self.failure.__cause__
        session.is_live = True
        return result

    async def get(
        self, path: str, query: Mapping[str, Sequence[str]], headers: Mapping[str, str], silence: float
    ) -> httpx.Response:
        """Returns a successful response, which the caller reads and closes. It may pause for `silence` seconds."""
        url, patience = self._url + path, Patience()
        headers = await self._authorized(headers, patience)
        timeout = httpx.Timeout(self._session.timeout, read=min(self._timeout, silence))
        response = await self._send("GET", url, None, patience, params=query, headers=headers, timeout=timeout)
        # httpcore looks it up anew for the body.
        response.request.extensions["timeout"]["read"] = silence
        return response

    def made_progress(self) -> None:
        """The next failure counts as the first."""
        self._failure, self._failures, self._timeout = None, 0, self._session.timeout
        self._forget_refusals()

    def discard_token(self) -> None:
        self._session.token.discard(self._token)

    def __enter__(self) -> None:
        self._started_at = time.monotonic()

    def __exit__(self, _type: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        match error:
            case RefusedError() if self._may_try_another_token(error):
                self._is_token_renewed, self._doubted_token = True, self._token
                if error.code == "invalid-token":
                    self.discard_token()
                return self._session.token.is_renewable
            case UnavailableError():
                self._back_off(error)
            case httpx.RequestError():
                code = "timeout" if isinstance(error, httpx.TimeoutException) else "unreachable"
                failure = self.error(code, self._without_token(repr(error)))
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
        seconds = min(self._timeout, TOKEN_TIMEOUTS_MAX * self._session.timeout, patience.left)
        doubted, self._doubted_token = self._doubted_token, None
        token = self._token = await self._session.token.get(seconds, instead_of=doubted)
        return {**headers, "Authorization": f"Bearer {token}"} if token else headers

    async def _send(
        self, method: str, url: str, body: Body | None, patience: Patience, **options: object
    ) -> httpx.Response:
        session = self._session
        response = await session.io.send(method, url, body, **options)
        if response.is_success:
            return response
        text = (await self._read_and_close(response, patience, PROBLEM_BYTES_MAX)).decode(errors="replace")
        error = error_of(response, self._without_token(text), is_live=session.is_live)
        session.is_live |= is_from_broker(error.problem)
        raise error

    async def _read_and_close(self, response: httpx.Response, patience: Patience, bytes_max: float = math.inf) -> bytes:
        io, body = self._session.io, bytearray()
        try:
            async for chunk in io.chunks(response):
                body += chunk
                if patience.left <= 0:
                    raise TimeoutError
                if len(body) > bytes_max:
                    break
        finally:
            await io.close(response)
        return bytes(body)

    def _without_token(self, text: str) -> str:
        """A proxy may echo the request."""
        return text.replace(self._token, "***") if self._token and len(self._token) >= SECRET_CHARS_MIN else text

    def _back_off(self, error: UnavailableError) -> None:
        """Chooses the next node, and when it may be tried."""
        nodes, now = self._session.nodes, time.monotonic()
        self._failed_url = self._url
        # The page of a proxy may name an hour for a fault of seconds. A rate limit knows its time.
        is_guess = error.status and not is_from_broker(error.problem) and not error.code.endswith("-rate")
        self._not_before[self._url] = now + min(error.retry_after, BACKOFF_MAX if is_guess else math.inf)
        # "Too many requests" is about the user, not the node, and so is the lack of a token.
        if error.status != 429 and error.code != "no-way":
            nodes.failed(self._url)
            self._url = nodes.choose()
        # A gateway may check tokens too.
        if error.status in (401, 403):
            self._doubted_token = self._token
        backoff = random.uniform(0, min(BACKOFF_MIN * 2 ** min(self._failures, 16), BACKOFF_MAX))
        # Waiting in vain counts as backoff.
        is_silence = error.code in ("timeout", "buffered") or isinstance(error.__cause__, TimeoutError)
        self._timeout *= 2.0 if is_silence else 1
        self._next_at = max((self._started_at if is_silence else now) + backoff, self._not_before.get(self._url, now))
        self._failure, self._failures = error, self._failures + 1
        self._forget_refusals()
