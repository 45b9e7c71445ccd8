"""Decides when a rejected request is retried with a new token."""

import math
import time
from contextlib import suppress

from ._backoff import backoff
from ._bearer import Token
from ._errors import UnavailableError, is_from_broker
from ._exchange import Request
from ._io import IO
from ._patience import Patience
from ._retry import is_about_token, is_expiry

# How many seconds a stream waits before it fetches a new token while `RenewalLimit` throttles renewals. The pause lets
# several streams use one fetch.
STREAM_PAUSE = 1.0

# If a stream was opened without a token because the `token` function returned `None`, it calls the function again at
# most once in this many seconds.
RECHECK_INTERVAL = 5.0

# The maximum number of tokens that one request tries while the broker rejects each as `invalid-token`.
INVALID_TOKENS_MAX = 4

# How many seconds a stream keeps retrying while the `token` function returns expired tokens. The application may cache
# its token, and still be refreshing it.
EXPIRY_GRACE = 15.0

# Caps the backoff during `EXPIRY_GRACE`, so that a renewed token is noticed within this many seconds.
EXPIRY_BACKOFF_MAX = 3.2


class Renewal:
    """Chooses the token for each attempt of one request.

    After a rejection, the next token must come from a fetch that began after the rejected attempt was sent. Such a
    token has every permission that was granted before the request. While `RenewalLimit` throttles fetches, a stream
    waits for such a token, and any other request uses the client's cached token.
    """

    def __init__(self, io: IO, token: Token) -> None:
        self._io = io
        self._token = token
        self.sent = ""
        """The token of the latest attempt."""
        # A replacement token counts as new only if its fetch began after this value of `Token.tick`.
        self._stale_until = 0
        self._wants_new_token = False
        self._is_limited = False
        self._recheck_at = math.inf
        self._is_renewed = False
        # How many more tokens are tried if each is invalid.
        self._tokens_left = INVALID_TOKENS_MAX
        self._expiry_waits: list[float] = []
        self._grace_began = 0.0
        # The end of the backoff that the next attempt waits for, after the `token` function has failed.
        self._backoff_end = -math.inf

        token.backoff.note_call()

    async def prepare(self, request: Request, seconds: float, patience: Patience) -> None:
        """Gets the token for the next attempt."""
        needs_new_token = self._wants_new_token and (request.kind == "stream" or not self._is_limited)
        self._wants_new_token = False
        if needs_new_token and self._is_limited:
            await self._io.pause(STREAM_PAUSE)

        self._token.backoff.note_waited(self._backoff_end)
        self.sent = await self._token.get(seconds, requested_after=self._stale_until if needs_new_token else 0)
        if self._lacks_token and patience.allows_retries:
            # Leave half of the remaining retry timeout for the request itself.
            self.sent = await self._token.wait_while_missing(seconds, patience.left / 2)

        self._stale_until = self._token.tick()
        self._recheck_at = time.monotonic() + RECHECK_INTERVAL if self._lacks_token else math.inf

    async def has_token_returned(self, seconds: float) -> bool:
        """Whether the `token` function returns a token again, after it returned `None` for the latest attempt."""
        if time.monotonic() < self._recheck_at:
            return False

        self._recheck_at = time.monotonic() + RECHECK_INTERVAL
        with suppress(UnavailableError):
            return bool(await self._token.get(seconds))
        return False

    def note(self, failure: UnavailableError, request: Request) -> bool:
        """Records a failure, and returns whether the request may fetch a new token for it."""
        if failure.code == "no-way":
            self._backoff_end = self._token.backoff.ends_at
        if not self._token.is_renewable or not is_about_token(failure):
            return False

        is_current = self._token.is_current(self.sent)
        if failure.code == "invalid-token":
            # If the rejected token is still the cached one, at most one more token is tried. Otherwise the retry may
            # use a token that another request has cached. That token may be invalid by now too, so more are allowed.
            self._tokens_left -= 1
            if is_current:
                self._tokens_left = min(self._tokens_left, 1)
            # Renewals of invalid tokens are limited separately, so that 403s never keep an expired token in use.
            kind = name = failure.code
            was_useless = self._tokens_left <= 0
        else:
            kind = request.kind
            name = request.name
            was_useless = self._is_renewed

        limit = self._token.renewal_limits[kind]
        if was_useless:
            limit.note_useless(name)
            return False

        self._is_limited = not limit.allows(name)
        if request.kind == "stream" and is_from_broker(failure.problem):
            return True
        # If the rejected token is no longer cached, another request is already replacing it. Using the replacement
        # needs no extra fetch, so the limit doesn't apply.
        return not is_current or not self._is_limited

    def expiry_wait(self, failure: UnavailableError, request: Request) -> float | None:
        """How many seconds a stream waits before it retries, after its renewed token was also rejected as expired.

        Returns `None` if the request should fail instead.
        """
        if request.kind != "stream" or not self._token.is_renewable or not is_expiry(failure):
            return None
        if not self._expiry_waits:
            self._grace_began = time.monotonic()

        # The waits are added up too, so that `EXPIRY_GRACE` runs out even if an application's tests freeze the clock.
        if max(time.monotonic() - self._grace_began, sum(self._expiry_waits)) >= EXPIRY_GRACE:
            return None

        wait = backoff(len(self._expiry_waits) + 1, EXPIRY_BACKOFF_MAX)
        self._expiry_waits.append(wait)
        return wait

    def renew(self, failure: UnavailableError) -> None:
        """Makes the next attempt ask for a new token. Unless the old one is invalid, other requests keep using it."""
        self._is_renewed = self._wants_new_token = True
        if failure.code == "invalid-token":
            self.discard()
            # The last attempt gets a token that is fetched from now on, which is the least likely to expire in transit.
            if self._tokens_left == 1:
                self._stale_until = self._token.tick()

    def discard(self) -> None:
        self._token.discard(self.sent)

    def reset(self) -> None:
        """Forgets this request's earlier rejections, so that it may fetch new tokens again."""
        self._is_renewed = False
        self._tokens_left = INVALID_TOKENS_MAX
        self._expiry_waits = []

    @property
    def _lacks_token(self) -> bool:
        return not self.sent and self._token.is_missing
