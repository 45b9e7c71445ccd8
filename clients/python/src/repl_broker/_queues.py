"""Stores a client's publishes to each topic in the order of the calls, from whichever thread or event loop.

Calls that share a topic wait in one queue, so a call for many topics merges their queues. Nothing runs in the
background, since any event loop may close at any time. Instead, the first call of a queue sends the request, and
includes the messages of the calls behind it. When that call returns, fails or is cancelled, the next one takes over.
Below the queues, `_combining` combines the batches of different topics.
"""

import bisect
import itertools
import os
import threading
from collections.abc import Collection, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field

from ._combining import Combiner
from ._errors import ReplError, broker_refusal
from ._io import Signal
from ._json import iterates_over_fields
from ._messages import Acknowledgement, NewMessage
from ._patience import Patience
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, Batch, Line, line_of, message_of, post
from ._sender import Sender
from ._session import Session

# How often a queued call checks whether the first call of its queue is stuck, in seconds.
WATCH_INTERVAL = 1.0

type Outcome = list[Acknowledgement] | Exception

# The call that this thread or task is sending. A nested publish, as from a logging handler, must bypass the queue,
# because it would otherwise wait for its own caller.
_sending: ContextVar[Call | None] = ContextVar("sending", default=None)


@dataclass(eq=False, slots=True)
class Call:
    """One call of `publish`, `publish_batch` or `publish_all`."""

    topic: str | None
    """`None` for `publish_all`."""
    lines: list[Line]
    topics: Mapping[str, bool]
    """Maps each topic of the call to whether the call ends that topic."""
    patience: Patience
    signal: Signal
    order: tuple[int, int] = (0, 0)
    """The call's sort key in its queue: its generation (see `_enqueue`), and then its serial number."""
    queue: Queue | None = None
    is_sending: bool = False
    has_yielded: bool = False
    """Whether the call has let calls for other topics overtake it: see `_let_others_overtake`."""
    outcome: Outcome | None = None


@dataclass(eq=False, slots=True)
class Queue:
    sender: Sender[Call]
    calls: list[Call] = field(default_factory=list)
    topics: dict[str, int] = field(default_factory=dict)
    """For each topic, the number of queued calls that publish to it."""
    ending_calls: set[Call] = field(default_factory=set)
    """The calls that end a topic."""


class Queues:
    def __init__(self, session: Session, combiner: Combiner) -> None:
        self._session = session
        self._combiner = combiner
        self._numbers = itertools.count()
        self._generation = 0
        self._encoding_errors: dict[str, Exception] = {}
        self._reset()

    async def publish(self, topic: str, messages: Iterable[object], patience: float) -> list[Acknowledgement]:
        try:
            lines = [line_of(self._session.codec, message_of(message), topic) for message in _batch_of(messages)]
            _check_bytes(lines)
        except Exception as error:
            await self._fail_ends([topic], error)
            raise
        return await self._store(topic, lines, {topic: any(line.end for line in lines)}, Patience(patience))

    async def publish_all(self, pairs: Iterable[tuple[str, object]], patience: float) -> list[Acknowledgement]:
        lines: list[Line] = []
        topics: dict[str, bool] = {}
        try:
            for topic, message in map(_pair_of, pairs):
                topics[topic] = topics.get(topic) or message.end
                lines.append(line_of(self._session.codec, message, topic))
            _check_size(lines)
        except Exception as error:
            await self._fail_ends(topics, error)
            raise
        return await self._store(None, lines, topics, Patience(patience))

    def _reset(self) -> None:
        self._process = os.getpid()
        # The lock is reentrant, since the garbage collector may run the cleanup of a closed event loop's calls in a
        # thread that already holds the lock.
        self._lock = threading.RLock()
        self._queues: dict[str, Queue] = {}

    async def _fail_ends(self, topics: Collection[str], error: Exception) -> None:
        """Fails the tasks that are about to end one of the topics, after a message for them couldn't be encoded.

        That keeps `gather(publish(invalid), publish(end=True))` from ending a topic with a message missing.
        """
        self._encoding_errors.update(dict.fromkeys(topics, error))
        try:
            # Yield to the event loop once, so that concurrent publishes find the error in `_encoding_errors`.
            await self._session.io.sleep(0)
        finally:
            for topic in topics:
                self._encoding_errors.pop(topic, None)

    async def _store(
        self, topic: str | None, lines: list[Line], topics: Mapping[str, bool], patience: Patience
    ) -> list[Acknowledgement]:
        if not lines:
            return []

        # A new task inherits `_sending`, and may outlive the call, so check that the call is still in progress.
        outer = _sending.get()
        if outer and outer.outcome is None:
            return await post(self._session, Batch(topic, lines), patience)

        for name, is_end in topics.items():
            if is_end and (failure := self._encoding_errors.get(name)):
                raise failure

        call = Call(topic, lines, topics, patience, self._session.io.signal())
        try:
            self._enqueue(call)
            while call.outcome is None:
                await self._advance(call)
        except Exception as error:  # noqa: BLE001 (raised below)
            self._settle(call, error)
        except BaseException:
            self._settle(call, ReplError("cancelled", "an earlier publish to the topic was cancelled"))
            raise

        if isinstance(call.outcome, Exception):
            raise call.outcome
        assert call.outcome is not None
        return call.outcome

    def _enqueue(self, call: Call) -> None:
        # After a fork, the queued calls belong to the parent process, which sends them.
        if self._process != os.getpid():
            self._reset()

        with self._lock:
            queues = {self._queues[topic] for topic in call.topics if topic in self._queues}
            # Calls are sorted by *generation*, a counter that grows whenever a call finishes. A call that can be sent
            # at once gets the current generation, and one that must wait gets the next. When queues are merged, calls
            # in flight therefore sort first, and the waiting calls behind them can go in one batch.
            generation = self._generation + 1 if queues else self._generation
            call.order = generation, next(self._numbers)

            if not queues:
                self._add(call, Queue(Sender(self._session, self._combiner)))
                return

            queue, *others = sorted(queues, key=lambda each: each.calls[0].order)
            for other in others:
                while other.calls:
                    self._add(other.calls.pop(), queue)
            self._add(call, queue)

    def _add(self, call: Call, queue: Queue) -> None:
        for topic in call.topics:
            queue.topics[topic] = queue.topics.get(topic, 0) + 1
            self._queues[topic] = queue
        call.queue = queue
        bisect.insort(queue.calls, call, key=lambda each: each.order)
        if any(call.topics.values()):
            queue.ending_calls.add(call)

    async def _advance(self, call: Call) -> None:
        """Makes one attempt if this call is the first of its queue, and otherwise waits."""
        with self._lock:
            if (queue := call.queue) is None:
                return
            first = queue.calls[0]
            call.is_sending = first is call
            if first is not call and _is_stuck(first):
                self._settle(first, queue.sender.attempts.failure)
                return

        if first is not call:
            queue.sender.attempts.check(call.patience)
            await call.signal.wait(min(call.patience.left, WATCH_INTERVAL))
            return

        _sending.set(call)
        try:
            await self._send(call, queue)
        finally:
            _sending.set(None)
            call.is_sending = False

    async def _send(self, first: Call, queue: Queue) -> None:
        sender = queue.sender
        await sender.wait(first.patience)
        if not (batch := self._take(first, queue)):
            return
        stored = await sender.attempt(lambda: batch, first.patience, linger=None if batch.topic is None else 0)

        if stored:
            start = 0
            with self._lock:
                for call in batch.items:
                    self._settle(call, stored[start : start + len(call.lines)])
                    start += len(call.lines)
        elif sender.has_failed_for_topic:
            if len(batch.items) > 1:
                sender.reset()
                sender.batcher.refused()
            else:
                # A call whose retry timeout ends before its retry fails now.
                sender.attempts.check(first.patience)
                self._let_others_overtake(first, queue)

    def _take(self, first: Call, queue: Queue) -> Batch[Call] | None:
        """The next batch of a queue, or `None` if the queue was merged into another, or `first` has its outcome."""
        with self._lock:
            if first.queue is not queue:
                return None
            # After queues were merged, a later call may still have its own request in flight. End the batch before it.
            waiting = [first, *itertools.takewhile(lambda call: not call.is_sending, queue.calls[1:BATCH_LINES_MAX])]

        calls = queue.sender.batcher.take([(call, call.lines, False) for call in waiting])
        if len(calls) == 1:
            return Batch(first.topic, first.lines, calls)
        topic = first.topic if all(call.topic == first.topic for call in calls) else None
        return Batch(topic, [line for call in calls for line in call.lines], calls)

    def _let_others_overtake(self, first: Call, queue: Queue) -> None:
        """Moves a call that must back off to the end of its queue, with the calls that must follow it.

        The other calls are in the queue only because a call for many topics has merged theirs with it.
        """
        with self._lock:
            if first.queue is not queue:
                return

            blocked = _with_successors(first, queue.calls)
            # Two calls that both must back off would otherwise overtake each other without ever waiting.
            if all(call in blocked or call.has_yielded for call in queue.calls):
                return

            first.has_yielded = True
            for call in queue.calls:
                if call in blocked:
                    call.order = self._generation + 1, next(self._numbers)
            queue.calls.sort(key=lambda each: each.order)
            queue.sender.reset()
            queue.calls[0].signal.set()

    def _settle(self, call: Call, outcome: Outcome) -> None:
        """Gives a call its outcome, and removes it from its queue.

        If the call has failed, later calls that would end one of its topics fail too, since that topic may now lack a
        message.
        """
        with self._lock:
            self._generation += 1
            settling = [call]
            while settling:
                call = settling.pop()
                if call.outcome is not None:
                    continue

                queue = call.queue
                call.outcome = outcome
                call.queue = None
                call.signal.set()

                # Ctrl-C may interrupt a call before it is in its queue.
                if queue is None or call not in queue.calls:
                    continue

                self._remove(call, queue)
                if isinstance(outcome, Exception):
                    settling += [other for other in queue.ending_calls if _ends_topic_after(other, call)]
                if queue.calls:
                    queue.calls[0].signal.set()

    def _remove(self, call: Call, queue: Queue) -> None:
        # The next call doesn't inherit a backoff that concerned only this call's topic.
        if call is queue.calls[0] and queue.sender.has_failed_for_topic:
            queue.sender.reset()

        queue.calls.remove(call)
        queue.ending_calls.discard(call)
        for topic in call.topics:
            queue.topics[topic] -= 1
            if not queue.topics[topic]:
                del queue.topics[topic], self._queues[topic]


def _is_stuck(call: Call) -> bool:
    """Whether a call's event loop is closed, or is blocked so that the call has missed its own timeout."""
    return call.signal.is_orphaned or call.patience.left < -WATCH_INTERVAL


def _ends_topic_after(call: Call, earlier: Call) -> bool:
    """Whether `call` is queued behind `earlier`, and ends one of its topics."""
    return call.order > earlier.order and any(call.topics.get(topic) for topic in earlier.topics)


def _with_successors(first: Call, calls: list[Call]) -> set[Call]:
    """`first` and the later calls that share a topic with it, directly or through the calls between them."""
    topics = set(first.topics)
    found = {first}
    for call in calls[calls.index(first) :]:
        if not topics.isdisjoint(call.topics):
            topics.update(call.topics)
            found.add(call)
    return found


def _batch_of(messages: Iterable[object]) -> Iterable[object]:
    if isinstance(messages, list):
        return messages
    if isinstance(messages, str | bytes | bytearray | Mapping) or iterates_over_fields(messages):
        raise TypeError(f"a batch is a list of values, not one {type(messages).__name__}")
    return messages


def _pair_of(pair: object) -> tuple[str, NewMessage]:
    # Plain unpacking would also accept a dict with two keys, or a string of two characters.
    match pair:
        case (str(topic), message):
            return topic, message_of(message)
        case _:
            raise TypeError("publish_all takes pairs of a topic and a message, such as the items() of a dict")


def _check_bytes(lines: list[Line]) -> None:
    # A node may close the connection when it gets an oversized body, which would look like an outage.
    if (size := sum([len(line.json) for line in lines])) > BATCH_BYTES_MAX:
        detail = f"A request takes at most {BATCH_BYTES_MAX} bytes, not {size}."
        raise broker_refusal(413, "too-large", detail, maxBytes=BATCH_BYTES_MAX)


def _check_size(lines: list[Line]) -> None:
    size = sum(len(line.json_with_topic) for line in lines)
    for count, limit, unit in (len(lines), BATCH_LINES_MAX, "messages"), (size, BATCH_BYTES_MAX, "bytes"):
        if count > limit:
            raise ValueError(f"publish_all takes at most {limit} {unit}, not {count}")
