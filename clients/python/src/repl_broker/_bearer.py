"""The token that a client sends."""

import itertools
import math
import re
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeAlias

from ._backoff import backoff
from ._errors import UnavailableError
from ._io import IO

TokenSource: TypeAlias = str | Callable[[], str | Awaitable[str]] | None

# One word of printable ASCII that doesn't begin as HTML or JSON does. The tokens of `--auth-url` have any form.
TOKEN = re.compile(r'(?![<{\["])[!-~]*')
JWT = re.compile(r"eyJ[\w-]*\.[\w-]+\.[\w-]*", re.ASCII)

# Within this many seconds, new tokens may be useless twice for one request, and four times for one kind of request.
# The second time lets an application grant a permission after a rejection, and repeat its call at once.
USELESS_SECONDS, USELESS_PER_REQUEST_MAX, USELESS_MAX = 5.0, 2, 4

# For this many seconds, a fetch in progress is awaited instead of repeated. Its thread or event loop may be stuck.
SHARING_SECONDS = 1.0

# How often a request checks whether that fetch has finished, in seconds.
SHARING_INTERVAL = 0.02

# `None` after a token may be a cache that is empty for a moment. After this many seconds, it counts as a sign-out.
MISSING_SECONDS = 4.0

# How often the function is called meanwhile, in seconds.
MISSING_INTERVAL = 0.5

# Calls of the application belong to one burst until they pause for this many seconds.
BURST_GAP = 1.0

# How many calls of a burst try a failing `token` function at once, since it may have recovered.
BACKOFF_SKIPS_MAX = 2


class RenewalLimit:
    """Spares the application's token route while new tokens don't help."""

    def __init__(self) -> None:
        self._useless: list[tuple[float, str]] = []
        """When the latest new tokens were rejected, and for which requests."""

    def note_useless(self, request: str) -> None:
        self._useless = [*self._useless, (time.monotonic(), request)][-USELESS_MAX:]

    def allows(self, request: str) -> bool:
        recent = [each for at, each in self._useless if at > time.monotonic() - USELESS_SECONDS]
        return len(recent) < USELESS_MAX and recent.count(request) < USELESS_PER_REQUEST_MAX


class FetchBackoff:
    """Paces the calls of a failing `token` function, for all requests together. The first retry needs no wait."""

    def __init__(self) -> None:
        self._failure: UnavailableError | None = None
        self._retries = 0
        self.ends_at = -math.inf
        self._skips = 0
        self._burst_ends_at = -math.inf

    def note_call(self) -> None:
        """Records a new call of the application. The first calls of a burst skip the wait."""
        now = time.monotonic()
        if now > self._burst_ends_at:
            self._skips = 0
        self._burst_ends_at = now + BURST_GAP

        if self._seconds_left and self._skips < BACKOFF_SKIPS_MAX:
            self._skips += 1
            # The extra fetch must not lengthen the backoff.
            self._retries -= 1
            self.ends_at = -math.inf

    def admit(self) -> None:
        """Repeats the last failure during a wait. Otherwise starts the next wait, since the fetch may hang."""
        if not (failure := self._failure):
            return
        if self._seconds_left:
            raise UnavailableError(failure.code, failure.detail, retry_after=self._seconds_left) from failure.__cause__

        self._retries += 1
        self.ends_at = time.monotonic() + backoff(self._retries)

    def note_failure(self, failure: UnavailableError) -> None:
        """Also tells the failed request when to retry."""
        self._failure = failure
        failure.retry_after = self._seconds_left

    def note_waited(self, until: float) -> None:
        """Ends the wait if a request has slept through it. An application's tests may freeze the clock."""
        if until == self.ends_at:
            self.ends_at = -math.inf

    @property
    def _seconds_left(self) -> float:
        return max(0, self.ends_at - time.monotonic())


class Fetch(NamedTuple):
    """A finished call of the application's function."""

    began: int
    """On the clock of `Token.tick`."""
    token: str | None


class Token:
    """A token, or the last one that the application's function has returned. An empty one stands for none."""

    def __init__(self, io: IO, source: TokenSource) -> None:
        self._io = io
        self._source = source
        self._clock = itertools.count(1)
        self._latest = Fetch(0, None)
        self._discarded: Fetch | None = None
        self._shared_until = -math.inf
        self._missing_since: float | None = None
        self._is_jwt = False
        self.backoff = FetchBackoff()
        self.renewal_limits: defaultdict[str, RenewalLimit] = defaultdict(RenewalLimit)
        """One for each kind of request, and one for invalid tokens."""

    @property
    def is_renewable(self) -> bool:
        return callable(self._source)

    @property
    def is_missing(self) -> bool:
        """Whether the function has returned nothing but `None` since it last returned a token."""
        return self._missing_since is not None

    def tick(self) -> int:
        """A logical clock, which orders fetches and requests."""
        return next(self._clock)

    async def get(self, seconds: float, requested_after: int = 0) -> str:
        """Returns a token whose fetch began after this tick. Other requests use the old one until it has arrived."""
        if not callable(self._source):
            token = (self._source or "").strip()
            # The error of httpx would quote the token.
            if not re.fullmatch("[!-~]*", token):
                raise ValueError("the token contains a space, a line break or another character that no token has")
            return token

        previous = self._latest
        deadline = time.monotonic() + min(SHARING_SECONDS, seconds / 2)
        while True:
            latest = self._latest
            # `None` is not cached: it answers only the requests that have waited for it.
            is_usable = latest is not self._discarded and (latest.token is not None or latest is not previous)
            if is_usable and latest.began > requested_after:
                return latest.token or ""
            if time.monotonic() >= min(self._shared_until, deadline):
                return await self._fetch_with_backoff(self._source, seconds)
            await self._io.pause(SHARING_INTERVAL)
            seconds -= SHARING_INTERVAL

    async def wait_while_missing(self, seconds: float, wait_max: float) -> str:
        """Returns a missing token if it comes back in time, and otherwise none. Each fetch may take `seconds`."""
        deadline = time.monotonic() + wait_max
        while (since := self._missing_since) is not None:
            if time.monotonic() + MISSING_INTERVAL > min(since + MISSING_SECONDS, deadline):
                return ""
            await self._io.pause(MISSING_INTERVAL)
            await self.get(min(seconds, wait_max))
        return await self.get(seconds)

    def is_current(self, token: str) -> bool:
        return self._latest is not self._discarded and self._latest.token == token

    def discard(self, token: str) -> None:
        """Stops using a token that the broker no longer takes."""
        if (latest := self._latest).token == token:
            self._discarded = latest

    async def _fetch_with_backoff(self, source: Callable[[], object], seconds: float) -> str:
        # If another fetch succeeds meanwhile, a failure of this one no longer counts.
        current = self.backoff
        current.admit()
        try:
            token = await self._fetch(source, seconds)
        except UnavailableError as failure:
            current.note_failure(failure)
            raise

        self.backoff = FetchBackoff()
        return token

    async def _fetch(self, source: Callable[[], object], seconds: float) -> str:
        began = self.tick()
        self._shared_until = time.monotonic() + SHARING_SECONDS
        try:
            result = source()
            answer = await self._io.within(seconds, result) if isinstance(result, Awaitable) else result
        except Exception as error:
            self._io.closing.check()
            failure = "did not answer in time" if isinstance(error, TimeoutError) else f"raised {error!r}"
            raise UnavailableError("no-way", f"`token` {JWT.sub('***', failure)}") from error
        finally:
            self._shared_until = -math.inf

        token = self._checked(answer)
        # A slow fetch may lack the permissions of one that has overtaken it.
        if began > self._latest.began:
            if answer is not None:
                self._missing_since = None
            elif self._latest.token:
                self._missing_since = time.monotonic()
            self._latest = Fetch(began, None if answer is None else token)
        return token

    def _checked(self, answer: object) -> str:
        if not isinstance(answer, str | None):
            raise UnavailableError("no-way", f"`token` returned a {type(answer).__name__}, not a str")
        token = (answer or "").strip()
        if not token:
            return token
        if not (JWT if self._is_jwt else TOKEN).fullmatch(token):
            raise UnavailableError("no-way", "`token` returned what can't be a token, such as an error page")
        self._is_jwt = bool(JWT.fullmatch(token))
        return token
