"""Combines batches of different topics into one request if they are ready together.

Such batches form a *group*: those of one iteration of an event loop, or those of the pipes that linger at the same
time. A group never spans event loops, so a loop that is closed or blocked holds up no other. Its first participant
waits for the rest, and then starts the requests in the background, where no participant's cancellation or timeout
affects them.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from ._combined_request import COMBINED_BYTES_MAX, CombinedRequest, Miss, Result, size_of
from ._io import Background, Signal
from ._patience import Patience, Stopwatch
from ._permits import Permits
from ._publish import BATCH_LINES_MAX, Batch
from ._session import Session

# How many seconds combining pauses after it has failed. The pause doubles until a combined request works again.
PAUSE_MIN = 5.0
PAUSE_MAX = 300.0

# Many pipes linger for longer: 1 ms for every five of them, up to this many seconds. Fewer requests then carry their
# tokens, which saves CPU time in the process and in the node.
EXTRA_LINGER_MAX = 0.02
PIPES_PER_EXTRA_MS = 5

# How many seconds a call without a retry timeout waits for a combined request. Timers can't be infinite.
WAIT_MAX = 86_400.0

NOT_SENT = Miss()


@dataclass(eq=False, slots=True)
class Participant[T]:
    """A participant of a group."""

    take: Callable[[], Batch[T]]
    patience: Patience
    seconds: float
    """How long the participant waits for a response."""
    signal: Signal
    batch: Batch[T] | None = None
    """What `take` has returned, if the batch is in a combined request."""
    flight: Flight | None = None
    permits: Permits | None = None
    """Limits how many participants of the group use their topics' own routes at a time."""
    result: Result | None = None

    def settle(self, result: Result) -> None:
        if self.result is None:
            self.result = result
            self.signal.set()


@dataclass(eq=False, slots=True)
class Flight:
    """A combined request in progress."""

    request: CombinedRequest
    waiting: set[Participant[Any]]
    background: Background | None = None


class Combiner:
    def __init__(self, session: Session) -> None:
        self._session = session
        self._pause_seconds = PAUSE_MIN
        self._paused_at = self._paused_until = -math.inf
        self._reset()

    async def send[T](self, take: Callable[[], Batch[T]], patience: Patience, linger: float) -> Participant[T]:
        """Joins a group, and returns once the participant has its result. A lone batch is not sent.

        Args:
            take: Returns the batch when the group is complete. Another participant's thread or task may call it.
            linger: How many seconds the group stays open. With 0, it stays open for this iteration of the event loop.
        """
        io = self._session.io
        seconds = patience.per_node
        if len(self._session.nodes) == 1:
            # The request's size extends its timeout, which must not cost a call the retry that it would have alone.
            seconds = max(seconds, min(self._session.timeout, patience.left))
        participant = Participant(take, patience, min(seconds, WAIT_MAX), io.signal())

        try:
            key = io.loop, linger
            if self._join(key, participant):
                await self._lead(key, participant, linger)
            await self._wait(participant, linger)
        except BaseException as error:
            participant.result = NOT_SENT
            # `GeneratorExit` means that the garbage collector is closing this coroutine, which then must not await.
            if not isinstance(error, GeneratorExit):
                await self._leave(participant)
            raise
        return participant

    def pause(self, request: CombinedRequest) -> None:
        """Stops combining for a while, since `request` has failed. Requests that fail together count once."""
        if request.started_at > self._paused_at:
            self._paused_at = time.monotonic()
            self._paused_until = self._paused_at + self._pause_seconds
            self._pause_seconds = min(2 * self._pause_seconds, PAUSE_MAX)

    def _reset(self) -> None:
        self._process = os.getpid()
        # The lock is reentrant, since the garbage collector may close a group in a thread that holds the lock.
        self._lock = threading.RLock()
        self._groups: dict[object, list[Participant[Any]]] = {}

    def _join[T](self, key: object, participant: Participant[T]) -> bool:
        """Returns whether the participant is the first of its group."""
        # After a fork, the open groups belong to the parent process.
        if self._process != os.getpid():
            self._reset()

        with self._lock:
            group = self._groups.setdefault(key, [])
            group.append(participant)
            return len(group) == 1

    async def _lead[T](self, key: object, participant: Participant[T], linger: float) -> None:
        io = self._session.io
        loop = io.loop
        stopwatch = Stopwatch()
        try:
            await io.sleep(linger)
            if linger and (extra := _extra_linger(len(self._groups.get(key, ())))):
                await io.sleep(extra)
        except BaseException:
            participant.result = NOT_SENT
            raise
        finally:
            with self._lock:
                group = self._groups.pop(key, [])

            # A pipe's source may have blocked the event loop meanwhile, which is no failure of the broker.
            if linger:
                for each in group:
                    each.patience.extend(stopwatch.age)

            # The garbage collector gets here if the group's event loop was closed.
            if io.loop is loop:
                self._dispatch([each for each in group if each.result is None])

    async def _wait[T](self, participant: Participant[T], linger: float) -> None:
        while participant.result is None:
            await participant.signal.wait(max(participant.seconds, linger))
            if participant.result is None and (flight := participant.flight):
                participant.result = flight.request.timeout()
                if flight.waiting == {participant}:
                    self.pause(flight.request)
                await self._leave(participant)

    async def _leave[T](self, participant: Participant[T]) -> None:
        """Cancels the participant's request if nobody else waits for it."""
        if flight := participant.flight:
            flight.waiting.discard(participant)
            if not flight.waiting and flight.background:
                await flight.background.cancel()

    def _dispatch(self, group: list[Participant[Any]]) -> None:
        permits = Permits.of_group(self._session.io, len(group))
        for participant in group:
            participant.permits = permits

        try:
            if len(group) > 1 and time.monotonic() >= self._paused_until:
                for batches in _pack(group):
                    if len(batches) > 1:
                        self._start(batches)
        finally:
            for participant in group:
                if not (participant.flight and participant.flight.background):
                    participant.settle(NOT_SENT)

    def _start(self, batches: dict[Participant[Any], Batch[Any]]) -> None:
        flight = Flight(CombinedRequest(self._session, list(batches.values())), set(batches))
        for participant, batch in batches.items():
            participant.batch = batch
            participant.flight = flight
        flight.background = self._session.io.start(lambda: self._complete(flight, batches))

    async def _complete(self, flight: Flight, batches: dict[Participant[Any], Batch[Any]]) -> None:
        request = flight.request
        results = await request.send(max(batches, key=lambda participant: participant.seconds).patience)

        # The calls may have no time left to show that their topics' own routes work.
        if request.has_timed_out:
            self.pause(request)
        elif _has_worked(results):
            self._pause_seconds = PAUSE_MIN

        for participant, result in zip(batches, results, strict=True):
            participant.settle(result)
        # Breaks the reference cycle, which would leave every message to the garbage collector and its long pauses.
        flight.waiting.clear()


def _extra_linger(pipes: int) -> float:
    return min(pipes // PIPES_PER_EXTRA_MS / 1000, EXTRA_LINGER_MAX)


def _has_worked(results: list[Result]) -> bool:
    misses = [result for result in results if isinstance(result, Miss)]
    return len(misses) < len(results) and not any(miss.blames_combining for miss in misses)


def _pack(group: list[Participant[Any]]) -> Iterator[dict[Participant[Any], Batch[Any]]]:
    """Takes the participants' batches, and yields those of each request, except any that can't be combined."""
    batches: dict[Participant[Any], Batch[Any]] = {}
    topics: set[str | None] = set()
    count = size = 0

    for participant in group:
        batch = participant.take()
        if not batch.lines:
            # The participant waits for the next group, rather than send alone what arrives in a moment.
            participant.settle([])
            continue
        # A topic that JSON can't hold must fail in its own call, and not in the one that builds the request.
        is_text = isinstance(batch.topic, str) and batch.topic.isprintable()
        if not is_text or batch.topic in topics or participant.seconds <= 0:
            continue

        batch_size = size_of(batch)
        if count + len(batch.lines) > BATCH_LINES_MAX or size + batch_size > COMBINED_BYTES_MAX:
            yield batches
            batches = {}
            count = size = 0

        batches[participant] = batch
        topics.add(batch.topic)
        count += len(batch.lines)
        size += batch_size
    yield batches
