"""Stores a client's publishes to each topic in the order of the calls, from whichever thread or event loop.

Nothing runs in the background, since any event loop may be the next to close. The first call of a queue sends the
request, with the lines of those that wait behind it. When it leaves, for whatever reason, the next one takes over.
"""

import itertools
import os
import threading
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TypeAlias

from ._errors import RefusedError, ReplError
from ._io import Signal
from ._json import iterates_over_fields
from ._messages import Acknowledgement, NewMessage
from ._patience import Patience
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, Batcher, Line, line_of, message_of, path_of, post, post_once
from ._session import Attempts, Session

# How often a waiting call checks that the first one can still go on, in seconds.
WATCH_INTERVAL = 1.0

MANY_TOPICS = "/messages"

Outcome: TypeAlias = list[Acknowledgement] | Exception

# A publish from within another, as by a logging handler, would wait for its own caller.
_sending: ContextVar["Call | None"] = ContextVar("sending", default=None)


@dataclass(eq=False)
class Call:
    path: str
    lines: list[Line]
    patience: Patience
    signal: Signal
    number: int = 0
    """Increases in the order of the queues."""
    queues: list["Queue"] = field(default_factory=list)
    outcome: Outcome | None = None

    @property
    def is_alone(self) -> bool:
        """An end waits for the outcome of all before it."""
        return self.path == MANY_TOPICS or any(line.end for line in self.lines)


@dataclass(eq=False)
class Queue:
    topic: str
    attempts: Attempts
    batcher: Batcher = field(default_factory=Batcher)
    calls: OrderedDict[Call, None] = field(default_factory=OrderedDict)
    ends: set[Call] = field(default_factory=set)

    @property
    def first(self) -> Call:
        return next(iter(self.calls))


class Queues:
    def __init__(self, session: Session) -> None:
        self._session = session
        self._numbers = itertools.count()
        self._unencodable: dict[str, Exception] = {}
        self._reset()

    async def publish(self, topic: str, messages: Iterable[object], patience: float) -> list[Acknowledgement]:
        async with self._encoding([topic]):
            if isinstance(messages, str | bytes | Mapping) or iterates_over_fields(messages):
                raise TypeError(f"a batch is a list of values, not one {type(messages).__name__}")
            lines = [line_of(self._session.codec, message_of(message)) for message in messages]
        return await self._store(path_of(topic), lines, {topic: any(line.end for line in lines)}, Patience(patience))

    async def publish_all(self, pairs: Iterable[tuple[str, object]], patience: float) -> list[Acknowledgement]:
        lines: list[Line] = []
        topics: dict[str, bool] = {}
        async with self._encoding(topics):
            for topic, message in map(_pair_of, pairs):
                topics[topic] = topics.get(topic) or message.end
                lines.append(line_of(self._session.codec, message, topic))
            _check_size(lines)
        try:
            return await self._store(MANY_TOPICS, lines, topics, Patience(patience))
        except RefusedError as error:
            if error.code != "route-not-found":
                raise
            detail = "This node is too old to publish to many topics at once. Upgrade all nodes."
            raise RefusedError("not-upgraded", detail, error.status, error.problem) from error

    def _reset(self) -> None:
        self._process = os.getpid()
        # Reentrant, since the garbage collector ends the calls of a closed event loop at any moment.
        self._lock = threading.RLock()
        self._queues: dict[str, Queue] = {}

    @asynccontextmanager
    async def _encoding(self, topics: Iterable[str]) -> AsyncIterator[None]:
        """If the block fails, so do the ends of tasks that were started together with this one."""
        try:
            yield
        except Exception as error:
            self._unencodable.update(dict.fromkeys(topics, error))
            try:
                await self._session.io.sleep(0)
            finally:
                for topic in topics:
                    self._unencodable.pop(topic, None)
            raise

    async def _store(
        self, path: str, lines: list[Line], topics: Mapping[str, bool], patience: Patience
    ) -> list[Acknowledgement]:
        """`topics` says of each whether the lines end it."""
        if not lines:
            return []
        # A task inherits the variable, and may outlive that call.
        if (outer := _sending.get()) and outer.outcome is None:
            return await post(self._session, path, lines, patience)
        for topic, is_end in topics.items():
            if is_end and (failure := self._unencodable.get(topic)):
                raise failure
        call = Call(path, lines, patience, self._session.io.signal())
        try:
            self._enter(call, topics)
            while call.outcome is None:
                await self._advance(call)
        except Exception as error:  # noqa: BLE001 (raised below)
            self._leave(call, error)
        except BaseException:
            self._leave(call, ReplError("cancelled", "an earlier publish to the topic was cancelled"))
            raise
        if isinstance(call.outcome, Exception):
            raise call.outcome
        assert call.outcome is not None
        return call.outcome

    def _enter(self, call: Call, topics: Mapping[str, bool]) -> None:
        # The calls of the parent process are not this one's to send.
        if self._process != os.getpid():
            self._reset()
        with self._lock:
            call.number = next(self._numbers)
            for topic, is_end in topics.items():
                if (queue := self._queues.get(topic)) is None:
                    queue = self._queues[topic] = Queue(topic, Attempts(self._session))
                call.queues.append(queue)
                queue.calls[call] = None
                if is_end:
                    queue.ends.add(call)

    async def _advance(self, call: Call) -> None:
        """Makes one attempt if it is this call's turn, and otherwise waits."""
        with self._lock:
            if call.outcome is not None:
                return
            ahead = next((queue for queue in call.queues if queue.first is not call), None)
            # Its event loop is closed, or stands still.
            if ahead and (ahead.first.signal.is_orphaned or ahead.first.patience.left < -WATCH_INTERVAL):
                self._leave(ahead.first, ahead.attempts.failure)
                return
        if ahead:
            ahead.attempts.check(call.patience)
            await call.signal.wait(min(call.patience.left, WATCH_INTERVAL))
            return
        _sending.set(call)
        try:
            await self._send(call, call.queues[0])
        finally:
            _sending.set(None)

    async def _send(self, first: Call, queue: Queue) -> None:
        await queue.attempts.wait(first.patience)
        with self._lock:
            if first.outcome is not None:
                return
            waiting = list(itertools.islice(queue.calls, BATCH_LINES_MAX))
        batch = queue.batcher.take((call, call.lines, call.is_alone) for call in waiting)
        try:
            with queue.attempts:
                lines = [line for call in batch for line in call.lines]
                acknowledgements = iter(await post_once(queue.attempts, first.path, lines, first.patience))
                queue.attempts.made_progress()
                queue.batcher.stored()
                with self._lock:
                    for call in batch:
                        self._leave(call, [next(acknowledgements) for _ in call.lines])
        except RefusedError:
            queue.attempts.made_progress()
            if len(batch) == 1:
                raise
            queue.batcher.refused(len(batch))

    def _leave(self, call: Call, outcome: Outcome) -> None:
        """Settles a call. A failure is also that of the ends behind it, whose callers could not know of the hole."""
        with self._lock:
            leaving = [call]
            while leaving:
                call = leaving.pop()
                if call.outcome is not None:
                    continue
                call.outcome = outcome
                call.signal.set()
                for queue in call.queues:
                    queue.calls.pop(call, None)
                    queue.ends.discard(call)
                    if isinstance(outcome, Exception):
                        leaving += [end for end in queue.ends if end.number > call.number]
                    if queue.calls:
                        queue.first.signal.set()
                    else:
                        self._queues.pop(queue.topic, None)


def _pair_of(pair: object) -> tuple[str, NewMessage]:
    # Unpacking would also take a dict of two members, or a name of two letters.
    match pair:
        case (str(topic), message):
            return topic, message_of(message)
        case _:
            raise TypeError("publish_all takes pairs of a topic and a message, such as the items() of a dict")


def _check_size(lines: list[Line]) -> None:
    size = sum(len(line.json) for line in lines)
    for count, limit, unit in (len(lines), BATCH_LINES_MAX, "messages"), (size, BATCH_BYTES_MAX, "bytes"):
        if count > limit:
            raise ValueError(f"publish_all takes at most {limit} {unit}, not {count}")
