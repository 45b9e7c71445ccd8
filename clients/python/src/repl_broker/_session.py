"""Failover: which node a request goes to, with which token, and when it is tried again."""

import functools
import logging
import math
import random
import time
from collections.abc import Iterable, Mapping
from types import TracebackType
from typing import TypeVar

import httpx

from ._backoff import BACKOFF_MAX, backoff
from ._bearer import Token, TokenSource
from ._delivered import Delivered
from ._errors import UnavailableError, has_broker_type, host_of, is_from_broker, refusal_of
from ._exchange import Exchange, Reader, Request, without_token
from ._io import IO
from ._json import Codec
from ._patience import Patience
from ._renewal import Renewal
from ._retry import Decision, decide

# 64 kbit/s.
SLOWEST_LINK_BYTES_PER_SECOND = 8_000

# After timeouts, a `token` function gets up to this many times the client's `timeout`.
TOKEN_TIMEOUTS_MAX = 3

# Shows whether requests reach the broker. Gateways often exempt health checks such as `/livez` from their rules.
PROBE = Request("GET", "/cursor", headers={"Cache-Control": "no-cache"})

# These failures are temporary, but certainly have no effect.
CODES_WITHOUT_EFFECT = ("no-way", "publish-rate")

T = TypeVar("T")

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
        self.has_met_broker = False
        """Whether a broker has ever answered. From then on, the addresses are known to be right."""
        self.acknowledged = ""
        """The cursor of the newest message that was acknowledged to this client."""
        self.delivered = Delivered()
        self.round_trip = math.inf
        """How many seconds the latest stream took to open."""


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

    def choose_next(self, not_before: Mapping[str, float]) -> str:
        """The node that one request may try first. A node that has failed is avoided for the longest backoff."""
        return min(
            self._failed_at, key=lambda url: max(not_before.get(url, -math.inf), self._failed_at[url] + BACKOFF_MAX)
        )

    def failed(self, url: str) -> None:
        self._failed_at[url] = time.monotonic()


class Attempts:
    """The attempts at one operation, or at those of one queue, each in a block of its own:

        while True:
            await attempts.wait(patience)
            async with attempts:
                return await attempts.request(…)

    Leaving the block applies the retry policy. It swallows the error if another attempt may help, and raises a
    `RefusedError` if the request has to fail or be split.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._failure: UnavailableError | None = None
        self._failures = 0
        # Doubles with each wait that was in vain, which may have been too short.
        self._timeout = session.timeout
        self._renewal = Renewal(session.io, session.token)
        self._not_before: dict[str, float] = {}
        self._url = self._failed_url = session.nodes.choose()
        self._started_at = self._next_at = -math.inf
        # Those of the latest attempt.
        self._request, self._patience = PROBE, Patience()
        # The address of each rejection of this request that a probe has confirmed.
        self._rejections: list[str] = []
        self.had_no_effect = False
        """Whether the latest attempt has certainly changed nothing."""

    def check(self, patience: Patience) -> float:
        """Returns the seconds until the next attempt. Raises the last failure if that is too late."""
        wait = max(0, self._next_at - time.monotonic())
        if self._failure and self._failure.code == "publish-rate":
            patience.excuse(wait)
        if wait >= patience.left or (self._failure and not patience.allows_retries):
            raise self.failure
        # A gateway that has never let the client through is believed.
        is_shut_out = not self._session.has_met_broker and self._url == self._failed_url
        if self._failure and is_shut_out and self._failure.retry_after > patience.left:
            raise self._failure
        return wait

    async def wait(self, patience: Patience) -> None:
        """As `check`, and logs the retry and waits for it."""
        wait = self.check(patience)
        if self._failure:
            # A single failure is routine: a node is restarted, or a token expires.
            is_routine = self._failures == 1 and self._failure.code != "buffered"
            by = f"{host_of(self._failed_url)}: " if is_from_broker(self._failure.problem) else ""
            level = logging.INFO if is_routine else logging.WARNING
            log.log(level, "%s%s; retrying in %.1f s", by, self._failure, wait)
            await self._session.io.pause(wait)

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

    async def request(self, request: Request, patience: Patience, read: Reader[T]) -> T:
        """Returns what `read` makes of a successful response. A 204 counts as `None`."""
        session = self._session
        await self._prepare(request, patience)
        # Buffers and proxies take a body at once, and hide how slowly it travels on.
        upload = min(len(request.content) / SLOWEST_LINK_BYTES_PER_SECOND, self._timeout)
        # With no other node to try, leaving a slow one would only begin the wait anew.
        share = patience.share if len(session.nodes) > 1 else max(patience.share, patience.left)
        silence = httpx.Timeout(min(session.timeout + upload, share), connect=min(session.timeout, share))
        result = await session.io.within(patience.left, self._exchange(patience, silence).fetch(request, read))
        session.has_met_broker = True
        return result

    async def open_stream(self, request: Request, silence: float) -> httpx.Response:
        """Returns a stream of events, which the caller reads and closes. It may pause for `silence` seconds."""
        io, step, for_headers = self._session.io, self._session.timeout, min(self._timeout, silence)
        await self._prepare(request, Patience())
        # The steps before the headers are connecting, the handshake of TLS, and sending.
        patience = Patience(3 * step + for_headers)
        exchange = self._exchange(patience, httpx.Timeout(step, read=for_headers))
        response = await io.within(patience.left, exchange.open_stream(request), io.close)
        self._session.round_trip = time.monotonic() - self._started_at
        # httpcore looks it up anew for the body.
        response.request.extensions["timeout"]["read"] = silence
        return response

    async def probe(self, seconds: float) -> bool:
        """Whether a request with the address and the token of this attempt reaches the broker in time."""
        if seconds <= 0:
            return False
        exchange = self._exchange(Patience(seconds), httpx.Timeout(seconds))
        try:
            await self._session.io.within(seconds, exchange.fetch(PROBE, lambda body: body["cursor"]))
        except UnavailableError as failure:
            if not has_broker_type(failure.problem):
                return False
        except (httpx.RequestError, TimeoutError):
            return False
        self._session.has_met_broker = True
        return True

    def made_progress(self) -> None:
        """The next failure counts as the first."""
        self._failure, self._failures, self._timeout = None, 0, self._session.timeout
        self._rejections = []
        self._renewal.reset()

    async def check_token(self) -> None:
        """Ends the attempt of a stream that was opened as a guest, once its missing token has returned."""
        if await self._renewal.has_token_returned(self._session.timeout):
            raise self.error("ended", "`token` returns a token again")

    def discard_token(self) -> None:
        self._renewal.discard()

    async def __aenter__(self) -> None:
        self._started_at, self.had_no_effect = time.monotonic(), False

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: TracebackType | None) -> bool:
        match error:
            case UnavailableError():
                await self._handle(error)
            case httpx.RequestError():
                code = "timeout" if isinstance(error, httpx.TimeoutException) else "unreachable"
                failure = self.error(code, without_token(repr(error), self._renewal.sent))
                failure.__cause__ = error
                await self._handle(failure)
            case TimeoutError():
                # The time is up. An earlier failure says more, but must not claim that nothing was stored.
                if self.failure.code in CODES_WITHOUT_EFFECT:
                    self._failure = None
                self._back_off(self.failure, Decision("retry", failover=True))
            case _:
                return False
        return True

    async def _prepare(self, request: Request, patience: Patience) -> None:
        self._session.io.closing.check()

        # The attempts of a queue go on with other calls.
        if (request.name, request.content) != (self._request.name, self._request.content):
            self._rejections = []
        self._request, self._patience = request, patience

        for_token = min(self._timeout, TOKEN_TIMEOUTS_MAX * self._session.timeout, patience.left)
        await self._renewal.prepare(request, for_token, patience)

    def _exchange(self, patience: Patience, timeout: httpx.Timeout) -> Exchange:
        return Exchange(self._session.io, self._url, self._renewal.sent, patience, timeout)

    async def _handle(self, failure: UnavailableError) -> None:
        """Carries out what the retry policy decides."""
        session, request = self._session, self._request
        session.has_met_broker |= is_from_broker(failure.problem)
        probes: list[bool] = []
        decide_now = functools.partial(
            decide,
            failure,
            is_batch=request.is_batch,
            request_bytes=len(request.target) + len(request.content),
            has_met_broker=session.has_met_broker,
            can_renew=self._renewal.note(failure, request),
            rejections=len(self._rejections),
            backoff_max=BACKOFF_MAX,
        )
        while (decision := decide_now(probes=probes)).action == "probe":
            probes.append(await self.probe(min(session.timeout, self._patience.left)))

        self.had_no_effect = decision.action != "retry" or failure.code in CODES_WITHOUT_EFFECT
        if decision.action == "fail" and (wait := self._renewal.expiry_wait(failure, request)) is not None:
            self._failed_url = self._url
            self._retry_at(time.monotonic() + wait, failure)
            self._renewal.renew(failure)
        elif decision.action in ("split", "fail"):
            raise refusal_of(failure) from None
        if decision.action == "retry":
            self._back_off(failure, decision, is_confirmed=bool(probes) and all(probes) and failure.status != 401)
        if decision.new_token:
            self._renewal.renew(failure)

    def _back_off(self, failure: UnavailableError, decision: Decision, *, is_confirmed: bool = False) -> None:
        """Chooses the next node, and when it may be tried. `is_confirmed`: only this request was rejected here."""
        nodes, now = self._session.nodes, time.monotonic()
        self._failed_url = self._url
        self._not_before[self._url] = now + decision.wait
        if is_confirmed:
            self._rejections.append(self._url)
        else:
            self._rejections = [url for url in self._rejections if url != self._url]
        if decision.failover:
            nodes.failed(self._url)
            self._url = nodes.choose()
        elif is_confirmed or failure.code == "ended":
            self._url = nodes.choose_next(self._not_before)
        wait = backoff(self._failures, BACKOFF_MAX)
        # Waiting in vain counts as backoff.
        is_silence = failure.code in ("timeout", "buffered") or isinstance(failure.__cause__, TimeoutError)
        self._timeout *= 2.0 if is_silence else 1
        next_at = max((self._started_at if is_silence else now) + wait, self._not_before.get(self._url, now))
        self._retry_at(next_at, failure)
        self._renewal.reset()

    def _retry_at(self, next_at: float, failure: UnavailableError) -> None:
        self._next_at = next_at
        self._failure = failure
        self._failures += 1
