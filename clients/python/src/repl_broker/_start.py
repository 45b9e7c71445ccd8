"""Makes a subscription start at the call of `subscribe`, however much later its stream opens.

A node interprets "now", a duration and a tail relative to the arrival of the request. So the client asks for some extra
history (the *margin*), computes the cluster time of the call from the header `Repl-Time`, and skips older messages: see
docs/reference/protocol.md. A gateway may hide that header. If a message is then replayed, the client can't tell its age, and
reopens the stream with a margin of about one round trip.
"""

import math
import re
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime

# The margin of a subscription's first request is this many seconds, plus twice the time that the client's previous
# stream took to open. If the response takes longer than the margin, messages may be missing, so the stream is reopened.
MARGIN = 1.0

# The largest margin of a first request, in seconds. A client's first stream uses it, as no round trip is known yet.
MARGIN_MAX = 5.0

# After skipping this many characters of messages from before the start, the client reopens the stream at the exact
# start time. One more request is probably faster than downloading the remaining old messages.
SKIPPED_CHARS_MAX = 32_000

# Without a `Repl-Time` header, a reopened stream asks for this many round trips' worth of extra history.
ROUND_TRIP_FACTOR = 1.5

# A stream with `tail` that opens within this many seconds is never reopened. Reopening it could deliver more than
# `tail` messages of a burst that was published just before the start.
TAIL_TOLERANCE = 0.1

# The tolerance applies only if the application's loop begins within this many seconds of the call. With more time, the
# application may have caused messages in between, and expects all of them.
LOOP_DELAY_MAX = 0.001

# A longer duration in `after` is sent unchanged, since the time to open the stream is negligible beside it.
DURATION_MAX = 365 * 86_400

UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}


class Reopen(Exception):
    """Tells the subscription to reopen its stream, to begin at the right message. Not a failure."""


class Start:
    """Tracks a subscription's starting point until its stream has reached it."""

    def __init__(self, seconds_ago: float, tail: int | None, acknowledged: str) -> None:
        self._began = _uptime() - seconds_ago
        self._tail = tail
        self._opened_promptly = self._continues_tail = False
        self._is_in_past = seconds_ago > 0
        self._topics_with_gaps: set[str] = set()
        self._skipped_chars = 0
        self._may_skip_ahead = True
        # Messages up to this cursor are known to precede the start, whatever their timestamps say.
        self._old_up_to = "" if seconds_ago else acknowledged
        self._time: float | None = None
        """The start in cluster time, as a Unix timestamp. It may be early by a response's transit time, never late."""
        self._round_trip: float | None = None

        # When the latest request was sent.
        self._requested_at = 0.0
        # How many seconds of extra history the latest request asked for. Infinite if it asked for a time or a tail.
        self._margin = math.inf
        # Whether the latest request used the timing of an earlier response to ask for as little history as possible.
        self._is_exact = False

    @classmethod
    def now(cls, after: str | None, tail: int | None, acknowledged: str) -> Start | None:
        """Creates a start relative to this moment. Returns `None` if `after` needs no tracking, as with a cursor.

        `acknowledged` is the cursor of the client's newest acknowledged publish, which is known to precede this moment.
        """
        if after in (None, "now"):
            return cls(0, tail, acknowledged)

        duration = re.fullmatch("([0-9]{1,9})(ms|s|m|h|d)", str(after))
        seconds = int(duration[1]) * UNIT_SECONDS[duration[2]] if duration else math.inf
        return cls(seconds, None, acknowledged) if tail is None and seconds <= DURATION_MAX else None

    def query(self, expected_round_trip: float = 0) -> dict[str, str]:
        """The parameters for the next request."""
        self._requested_at = _uptime()
        self._margin = math.inf
        self._is_exact = self._round_trip is not None

        if self._tail is not None:
            return {"tail": str(self._tail)}
        if self._time is not None:
            return {"after": datetime.fromtimestamp(self._time, UTC).isoformat(timespec="milliseconds")}

        if self._round_trip is None:
            self._margin = min(MARGIN + 2 * expected_round_trip, MARGIN_MAX)
        else:
            self._margin = ROUND_TRIP_FACTOR * self._round_trip
        return {"after": f"{math.ceil((self._requested_at - self._began + self._margin) * 1000)}ms"}

    def check_response(self, headers: Mapping[str, str]) -> None:
        """Raises `Reopen` if the request took so long that the stream may begin too late."""
        now = _uptime()
        self._round_trip = now - self._requested_at
        self._opened_promptly = self._requested_at - self._began < LOOP_DELAY_MAX and now - self._began < TAIL_TOLERANCE

        # If `check_tail` has reopened the stream, `_time` must stay fixed. Moving it forward could skip the message at
        # which the previous stream was closed.
        if self._continues_tail:
            return

        with suppress(KeyError, ValueError):
            bound = datetime.fromisoformat(headers["Repl-Time"]).timestamp() - (now - self._began)
            # `bound` is too early by the response's transit time, so the latest of all bounds is the most accurate.
            self._time = max(self._time or 0, math.floor(bound * 1000) / 1000)

        if self._round_trip > self._margin:
            raise Reopen

    def check_gap(self, topics: Iterable[str]) -> None:
        """Records a gap's topics, or raises `Reopen` if the gap may affect only messages from before the start.

        The reopened stream asks for the start time itself, so the broker no longer reports such a gap.
        """
        if not self._is_exact and not self.has_tail:
            raise Reopen
        self._topics_with_gaps.update(topics)

    def wants_deletion(self, topic: str) -> bool:
        """Whether to deliver a topic's deletion, which may be from long before the start.

        If the deletion has cost the subscription any messages, the broker has sent a gap before it.
        """
        return self.wants_history or topic in self._topics_with_gaps

    @property
    def wants_history(self) -> bool:
        """Whether messages from before the call are wanted."""
        return self._is_in_past or self.has_tail

    @property
    def has_tail(self) -> bool:
        return self._tail is not None

    def is_old(self, id: str, created_at: datetime) -> bool:
        """Whether a message is from before the start.

        Raises `Reopen` if the stream includes extra history, but the node has sent no `Repl-Time` to recognize it by.
        """
        if is_at_or_before(id, self._old_up_to):
            return True
        if self._time is None and not self._is_exact:
            raise Reopen
        return self._time is not None and created_at.timestamp() < self._time

    def note_skipped(self, chars: int) -> None:
        """Raises `Reopen`, at most once, if the stream replays too much from before the start."""
        self._skipped_chars += chars
        if self._may_skip_ahead and self._skipped_chars > SKIPPED_CHARS_MAX:
            self._may_skip_ahead = False
            raise Reopen

    def note_delivered(self) -> None:
        """Stops `note_skipped` from reopening the stream, since that could repeat the event that was just delivered."""
        self._may_skip_ahead = False

    def check_tail(self, id: str, created_at: datetime) -> None:
        """Raises `Reopen` if a tail that was slow to open contains a message that was published after the start.

        A tail has only the last N messages of a topic, so it may lack other messages from after the start. The reopened
        stream asks for all messages since the start time.
        """
        if is_at_or_before(id, self._old_up_to):
            return

        is_after_start = self._time is not None and created_at.timestamp() >= self._time
        if is_after_start and not self._opened_promptly:
            self._tail = None
            self._continues_tail = True
            raise Reopen
        self._old_up_to = id


def is_at_or_before(cursor: str, other: str) -> bool:
    """Compares two cursors of the form `EPOCH-POSITION`. Returns `False` if their epochs differ, as after a restore."""
    epoch, _, position = cursor.partition("-")
    other_epoch, _, other_position = other.partition("-")
    return bool(other) and epoch == other_epoch and (len(position), position) <= (len(other_position), other_position)


def _uptime() -> float:
    """Seconds on a monotonic clock. Where the system supports it, the clock keeps running during a suspend."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()
