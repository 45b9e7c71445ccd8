"""Failover: which node a request goes to, with which token, and when it is tried again."""

import asyncio
import functools
import logging
import math
import random
import time
from collections.abc import Iterable, Mapping
from types import TracebackType

import httpx

from ._backoff import BACKOFF_MAX, backoff
from ._bearer import Token, TokenSource
from ._delivered import Delivered
from ._errors import UnavailableError, host_of, is_from_broker, refusal_of
from ._exchange import Exchange, Reader, Request, without_token
from ._io import IO
from ._json import Codec
from ._patience import Patience
from ._renewal import Renewal
from ._retry import Decision, decide

# The slowest upload that the timeouts allow for: 64 kbit/s.
SLOWEST_LINK_BYTES_PER_SECOND = 8_000

# The time limit of the `token` function doubles after each timeout, up to this multiple of the client's `timeout`.
TOKEN_TIMEOUTS_MAX = 3

# The request that tests whether the broker can be reached through a gateway. A health check such as `/livez` would
# prove nothing, since gateways often let those through while they block other requests.
PROBE = Request("GET", "/cursor", headers={"Cache-Control": "no-cache"})

# After these temporary failures, nothing has been stored. `no-way` means that the `token` function has failed.
CODES_WITHOUT_EFFECT = ("no-way", "publish-rate")


log = logging.getLogger("repl_broker")


class Session:
    """The state that a client's operations share. It needs no lock: a race costs only an extra attempt or token."""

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
        # For each node, when the first of the requests was sent that were cancelled since its latest response.
        self._silent_since: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._failed_at)

    def choose(self) -> str:
        return min(self._failed_at, key=self._failed_at.__getitem__)

    def choose_next(self, not_before: Mapping[str, float]) -> str:
        """Chooses the node for a retry. `not_before` has the earliest time at which the request may use each node.

        The node with the earliest time wins. A node that has failed is ranked as if it were unavailable for
        `BACKOFF_MAX` seconds after its failure. This affects only the choice, and doesn't delay the retry.
        """
        return min(
            self._failed_at, key=lambda url: max(not_before.get(url, -math.inf), self._failed_at[url] + BACKOFF_MAX)
        )

    def failed(self, url: str) -> None:
        self._failed_at[url] = time.monotonic()
        self._silent_since.pop(url, None)

    def answered(self, url: str) -> None:
        self._silent_since.pop(url, None)

    def cancelled(self, url: str, sent_at: float) -> float:
        """Records that a request was cancelled before its response. Returns how many seconds the node has been silent."""
        return time.monotonic() - self._silent_since.setdefault(url, sent_at)


class Attempts:
    """The retry state of one operation, or of one queue of publishes. Each attempt runs in an `async with` block:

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
        # This timeout doubles whenever an attempt times out, in case the link or the `token` function is merely slow.
        self._timeout = session.timeout
        self._renewal = Renewal(session.io, session.token)
        # The earliest time at which each node may be tried again.
        self._not_before: dict[str, float] = {}
        self._url = self._failed_url = session.nodes.choose()
        self._started_at = self._next_at = -math.inf
        # The request and the retry timeout of the latest attempt.
        self._request = PROBE
        self._patience = Patience()
        # The URL of each attempt that a proxy or firewall rejected, although a `PROBE` to that URL reached the broker.
        self._rejections: list[str] = []
        self.had_no_effect = False
        """Whether the latest attempt has failed in a way that proves that the broker stored nothing."""

    def check(self, patience: Patience) -> float:
        """Returns the seconds until the next attempt. Raises the last failure if the retry timeout ends before then."""
        wait = max(0, self._next_at - time.monotonic())
        if self._failure and self._failure.code == "publish-rate":
            patience.extend_for_rate_limit(wait)
        if wait >= patience.left or (self._failure and not patience.allows_retries):
            raise self.failure

        # The client normally retries sooner than a gateway's long `Retry-After` asks. But if the gateway has never let
        # a request through and would get the retry too, trust the header: fail now if it exceeds the time left.
        is_shut_out = not self._session.has_met_broker and self._url == self._failed_url
        if self._failure and is_shut_out and self._failure.retry_after > patience.left:
            raise self._failure
        return wait

    async def wait(self, patience: Patience) -> None:
        """Logs a retry, and waits until it is due. Raises like `check`."""
        wait = self.check(patience)
        if self._failure:
            # A single failure is routine: a node is restarted, or a token expires.
            is_routine = self._failures == 1 and self._failure.code != "buffered"
            prefix = f"{host_of(self._failed_url)}: " if is_from_broker(self._failure.problem) else ""
            level = logging.INFO if is_routine else logging.WARNING
            log.log(level, "%s%s; retrying in %.1f s", prefix, self._failure, wait)
            await self._session.io.pause(wait)

    @property
    def failure(self) -> UnavailableError:
        """The error to raise when the retry timeout expires."""
        return self._failure or self.error("timeout", "no answer in time")

    @property
    def url(self) -> str:
        """The node of the current or next attempt."""
        return self._url

    @property
    def token(self) -> str:
        """The token of the latest attempt."""
        return self._renewal.sent

    def error(self, code: str, detail: str, retry_after: float = 0) -> UnavailableError:
        """Creates an error whose message names the node of this attempt."""
        return UnavailableError(code, f"{host_of(self._url)}: {detail}", retry_after=retry_after)

    async def request[T](self, request: Request, patience: Patience, read: Reader[T]) -> T:
        """Makes one attempt, and converts its JSON response with `read`. For a 204, `read` gets `None`."""
        session = self._session
        await self._prepare(request, patience)

        # Buffers and proxies accept a body at once, so a slow upload looks like a slow response. Allow time for it.
        upload_seconds = min(len(request.content) / SLOWEST_LINK_BYTES_PER_SECOND, self._timeout)
        # With only one URL, the attempt gets all remaining time, since a retry would wait for the same node again.
        limit = patience.per_node if len(session.nodes) > 1 else max(patience.per_node, patience.left)
        timeout = httpx.Timeout(min(session.timeout + upload_seconds, limit), connect=min(session.timeout, limit))

        sent_at = time.monotonic()
        try:
            result = await session.io.within(patience.left, self._exchange(patience, timeout).fetch(request, read))
        except UnavailableError:
            session.nodes.answered(self._url)
            raise
        except asyncio.CancelledError:
            # If all callers cancel before the timeout, as with `asyncio.timeout`, their waits must add up.
            if session.nodes.cancelled(self._url, sent_at) >= session.timeout:
                session.nodes.failed(self._url)
                session.io.avoid_old_connections(self._url)
            raise

        session.nodes.answered(self._url)
        session.has_met_broker = True
        return result

    async def open_stream(self, request: Request, silence: float) -> httpx.Response:
        """Opens an event stream, which the caller reads and closes. A read times out after `silence` seconds."""
        io = self._session.io
        step_timeout = self._session.timeout
        header_timeout = min(self._timeout, silence)
        await self._prepare(request, Patience())

        # Three steps precede the wait for the headers: connecting, the TLS handshake, and sending the request.
        patience = Patience(3 * step_timeout + header_timeout)
        exchange = self._exchange(patience, httpx.Timeout(step_timeout, read=header_timeout))
        response = await io.within(patience.left, exchange.open_stream(request), io.close)
        self._session.round_trip = time.monotonic() - self._started_at

        # Give the body its own timeout. This works because httpcore looks the value up again before it reads the body.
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
            if not is_from_broker(failure.problem):
                return False
        except httpx.RequestError, TimeoutError:
            return False

        self._session.has_met_broker = True
        return True

    def adopt(self, failure: UnavailableError, url: str, started_at: float) -> None:
        """Backs off after a temporary failure in a combined request, which also served other operations."""
        self._url = url
        self._started_at = started_at
        self._back_off(failure, Decision("retry", failover=failure.status != 429, wait=failure.retry_after))

    def made_progress(self) -> None:
        """Resets the backoff, so that the next failure counts as the first."""
        self._failure = None
        self._failures = 0
        self._timeout = self._session.timeout
        self._rejections = []
        self._renewal.reset()

    async def check_token(self) -> None:
        """Makes a stream that was opened without a token reconnect, once the `token` function returns one again."""
        if await self._renewal.has_token_returned(self._session.timeout):
            raise self.error("ended", "`token` returns a token again")

    def discard_token(self) -> None:
        self._renewal.discard()

    async def __aenter__(self) -> None:
        self._started_at = time.monotonic()
        self.had_no_effect = False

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
                self._session.io.avoid_old_connections(self._url)

                # Report the previous attempt's failure, which says more than a timeout. But not if its code promises
                # that nothing was stored, because the attempt that timed out may have stored the message.
                if self.failure.code in CODES_WITHOUT_EFFECT:
                    self._failure = None
                self._back_off(self.failure, Decision("retry", failover=True))
            case _:
                return False
        return True

    async def _prepare(self, request: Request, patience: Patience) -> None:
        self._session.io.closing.check()

        # A queue reuses this object for different requests, but rejections are counted for each request.
        if (request.name, request.content) != (self._request.name, self._request.content):
            self._rejections = []
        self._request = request
        self._patience = patience

        token_timeout = min(self._timeout, TOKEN_TIMEOUTS_MAX * self._session.timeout, patience.left)
        await self._renewal.prepare(request, token_timeout, patience)

    def _exchange(self, patience: Patience, timeout: httpx.Timeout) -> Exchange:
        return Exchange(self._session.io, self._url, self._renewal.sent, patience, timeout)

    async def _handle(self, failure: UnavailableError) -> None:
        """Carries out what the retry policy decides."""
        session = self._session
        request = self._request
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
        expiry_wait = self._renewal.expiry_wait(failure, request) if decision.action == "fail" else None
        if expiry_wait is not None:
            self._failed_url = self._url
            self._retry_at(time.monotonic() + expiry_wait, failure)
            self._renewal.renew(failure)
        elif decision.action in ("split", "fail"):
            raise refusal_of(failure) from None

        if decision.action == "retry":
            is_confirmed = bool(probes) and all(probes) and failure.status != 401
            self._back_off(failure, decision, is_confirmed=is_confirmed)
        if decision.new_token:
            self._renewal.renew(failure)

    def _back_off(self, failure: UnavailableError, decision: Decision, *, is_confirmed: bool = False) -> None:
        """Chooses the node and the time of the next attempt.

        Args:
            is_confirmed: Whether a probe has shown that the address rejects only this request.
        """
        nodes = self._session.nodes
        now = time.monotonic()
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

        is_timeout = failure.code in ("timeout", "buffered") or isinstance(failure.__cause__, TimeoutError)
        if is_timeout:
            self._timeout *= 2.0

        # The time spent waiting for a timeout counts towards the backoff.
        backoff_start = self._started_at if is_timeout else now
        next_at = max(backoff_start + backoff(self._failures, BACKOFF_MAX), self._not_before.get(self._url, now))
        self._retry_at(next_at, failure)
        self._renewal.reset()

    def _retry_at(self, next_at: float, failure: UnavailableError) -> None:
        self._next_at = next_at
        self._failure = failure
        self._failures += 1
