"""The token that a client sends."""

import itertools
import math
import re
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ._backoff import backoff
from ._errors import UnavailableError
from ._io import IO

type TokenSource = str | Callable[[], str | Awaitable[str]] | None

# Any word of printable ASCII that doesn't begin like HTML or JSON. With `--auth-url`, a token needn't be a JWT.
TOKEN = re.compile(r'(?![<{\["])[!-~]*')
JWT = re.compile(r"eyJ[\w-]*\.[\w-]+\.[\w-]*", re.ASCII)

# A new token is *useless* if it is rejected like the one it replaces. Each useless token counts against the two limits
# below for this many seconds.
USELESS_SECONDS = 5.0

# Token renewal is throttled for a request after this many useless tokens. The limit is 2, so that an application can
# grant a missing permission after a failure, and get a new token when it repeats its call.
USELESS_PER_REQUEST_MAX = 2

# Token renewal is throttled for all requests of one kind (`Request.kind`) after this many useless tokens.
USELESS_MAX = 4

# How long a request waits for another request's token fetch, which may be stuck, before it starts its own.
FETCH_WAIT_SECONDS = 1.0

# How often a waiting request checks whether the other token fetch has finished, in seconds.
FETCH_POLL_INTERVAL = 0.02

# If the `token` function returns `None` after a token, the token is *missing*: a cache may be empty for a moment.
# After this many seconds, the user counts as signed out.
MISSING_SECONDS = 4.0

# How often the `token` function is called while the token is missing, in seconds.
MISSING_INTERVAL = 0.5

# A *burst* is a series of calls to the client, such as `publish`. It ends after this many seconds without a call.
BURST_GAP = 1.0

# How many calls of each burst skip the backoff of a failing `token` function, in case the function has recovered.
BACKOFF_SKIPS_MAX = 2


class RenewalLimit:
    """Limits the calls of the `token` function while new tokens are rejected too."""

    def __init__(self) -> None:
        self._useless: list[tuple[float, str]] = []
        """The time and the request's name for each recent rejection of a freshly fetched token."""

    def note_useless(self, request: str) -> None:
        self._useless = [*self._useless, (time.monotonic(), request)][-USELESS_MAX:]

    def allows(self, request: str) -> bool:
        recent = [each for at, each in self._useless if at > time.monotonic() - USELESS_SECONDS]
        return len(recent) < USELESS_MAX and recent.count(request) < USELESS_PER_REQUEST_MAX


class FetchBackoff:
    """One backoff for a failing `token` function, shared by all requests. The first retry happens without a wait."""

    def __init__(self) -> None:
        self._failure: UnavailableError | None = None
        self._retries = 0
        self.ends_at = -math.inf
        self._skips = 0
        self._burst_ends_at = -math.inf

    def note_call(self) -> None:
        """Records that the application has started a request. The first requests of a burst skip the backoff."""
        now = time.monotonic()
        if now > self._burst_ends_at:
            self._skips = 0
        self._burst_ends_at = now + BURST_GAP

        if self._seconds_left and self._skips < BACKOFF_SKIPS_MAX:
            self._skips += 1
            # `admit` will count the extra fetch as a retry. Compensate for that, so that the backoff doesn't grow.
            self._retries -= 1
            self.ends_at = -math.inf

    def admit(self) -> None:
        """Allows a fetch, or raises the last failure if the backoff has not ended yet."""
        if not (failure := self._failure):
            return
        if self._seconds_left:
            raise UnavailableError(failure.code, failure.detail, retry_after=self._seconds_left) from failure.__cause__

        # The next wait starts now rather than at the failure, since the fetch may hang.
        self._retries += 1
        self.ends_at = time.monotonic() + backoff(self._retries)

    def note_failure(self, failure: UnavailableError) -> None:
        """Records a failed fetch, and sets its `retry_after` to the rest of the backoff."""
        self._failure = failure
        failure.retry_after = self._seconds_left

    def note_waited(self, until: float) -> None:
        """Ends the backoff if a request has slept until its end, `until`.

        The clock alone can't show that the backoff is over, since an application's tests may freeze the clock.
        """
        if until == self.ends_at:
            self.ends_at = -math.inf

    @property
    def _seconds_left(self) -> float:
        return max(0, self.ends_at - time.monotonic())


class Fetch(NamedTuple):
    """A finished call of the `token` function."""

    began: int
    """When the call began, on the logical clock of `Token.tick`."""
    token: str | None


class Token:
    """Provides a fixed token, or caches the result of the `token` function. An empty string means no token."""

    def __init__(self, io: IO, source: TokenSource) -> None:
        self._io = io
        self._source = source
        self._clock = itertools.count(1)
        self._latest = Fetch(0, None)
        self._discarded: Fetch | None = None
        self._wait_for_fetch_until = -math.inf
        self._missing_since: float | None = None
        self._is_jwt = False
        self.backoff = FetchBackoff()
        self.renewal_limits: defaultdict[str, RenewalLimit] = defaultdict(RenewalLimit)
        """The limit for each `Request.kind`, and a separate one for `invalid-token` errors."""

    @property
    def is_renewable(self) -> bool:
        return callable(self._source)

    @property
    def is_missing(self) -> bool:
        """Whether the `token` function used to return a token, but has returned only `None` since then."""
        return self._missing_since is not None

    def tick(self) -> int:
        """Returns the next value of a counter, which shows whether a token fetch began before or after a request."""
        return next(self._clock)

    async def get(self, seconds: float, requested_after: int = 0) -> str:
        """Returns a token whose fetch began after the tick `requested_after`, and fetches one if necessary.

        The fetch may take `seconds`. Meanwhile, other requests keep using the cached token.
        """
        if not callable(self._source):
            token = (self._source or "").strip()
            # httpx would reject the header too, but its error would reveal the token.
            if not re.fullmatch("[!-~]*", token):
                raise ValueError("the token contains a space, a line break or another character that no token has")
            return token

        previous = self._latest
        deadline = time.monotonic() + min(FETCH_WAIT_SECONDS, seconds / 2)
        while True:
            latest = self._latest
            # A result of `None` is not cached: it applies only to the requests that waited for that fetch.
            is_cached_none = latest.token is None and latest is previous
            is_usable = latest is not self._discarded and not is_cached_none
            if is_usable and latest.began > requested_after:
                return latest.token or ""

            if time.monotonic() >= min(self._wait_for_fetch_until, deadline):
                return await self._fetch_with_backoff(self._source, seconds)
            await self._io.pause(FETCH_POLL_INTERVAL)
            seconds -= FETCH_POLL_INTERVAL

    async def wait_while_missing(self, seconds: float, wait_max: float) -> str:
        """Polls the `token` function while it returns `None`, and returns the token once there is one again.

        Returns "" after `wait_max` seconds, or once the token has been missing for `MISSING_SECONDS`. Each fetch may
        take up to `seconds`.
        """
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
        """Removes a token from the cache because the broker no longer accepts it."""
        latest = self._latest
        if latest.token == token:
            self._discarded = latest

    async def _fetch_with_backoff(self, source: Callable[[], object], seconds: float) -> str:
        # A concurrent fetch that succeeds replaces `self.backoff`. A later failure of this fetch is then recorded in
        # the old object, where it delays no request.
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
        self._wait_for_fetch_until = time.monotonic() + FETCH_WAIT_SECONDS
        try:
            result = source()
            answer = await self._io.within(seconds, result) if isinstance(result, Awaitable) else result
        except Exception as error:
            self._io.closing.check()
            failure = "did not answer in time" if isinstance(error, TimeoutError) else f"raised {error!r}"
            raise UnavailableError("no-way", f"`token` {JWT.sub('***', failure)}") from error
        finally:
            self._wait_for_fetch_until = -math.inf

        token = self._validate(answer)

        # A slow fetch must not overwrite the result of a later one, which may have newer permissions.
        if began > self._latest.began:
            if answer is not None:
                self._missing_since = None
            elif self._latest.token:
                self._missing_since = time.monotonic()
            self._latest = Fetch(began, None if answer is None else token)
        return token

    def _validate(self, answer: object) -> str:
        if not isinstance(answer, str | None):
            raise UnavailableError("no-way", f"`token` returned a {type(answer).__name__}, not a str")

        token = (answer or "").strip()
        if not token:
            return token

        # Once the function has returned a JWT, any other text is probably an error message.
        expected_form = JWT if self._is_jwt else TOKEN
        if not expected_form.fullmatch(token):
            raise UnavailableError("no-way", "`token` returned what can't be a token, such as an error page")
        self._is_jwt = bool(JWT.fullmatch(token))
        return token
