"""Starts, reads and stops the runs of a model or an agent. The TypeScript client uses the same topics."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import aclosing, suppress
from math import inf

from ._backlog import Backlog
from ._combining import Combiner
from ._errors import RefusedError, ReplError
from ._format import Format
from ._messages import NewMessage
from ._parts import PART_HEADER
from ._patience import Patience
from ._pipe import PIPE_PATIENCE, pipe
from ._publish import PATIENCE, path_of
from ._queues import Queues
from ._relay import Relay
from ._request import request
from ._response import Response, respond
from ._session import Session, log
from ._topic_name import Id, topic_name

# A message that keeps a topic from ending while its writer is busy. It is the first part of a value that is never
# completed, so that raw streams and the clients leave it out.
HEARTBEAT = NewMessage("", headers={PART_HEADER: "1/2"})

# A writer checks this often within its topic's idle time whether it has been silent, and then sends a heartbeat.
HEARTBEATS_PER_IDLE_TIME = 4

# The seconds between heartbeats if the topic's settings can't be read.
HEARTBEAT_INTERVAL_DEFAULT = 10.0


class RunTasks:
    """The tasks of a client's runs, which outlive the requests that have started them."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[object]] = set()

    def start[T](self, work: Coroutine[object, None, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def join(self) -> None:
        """Waits for the tasks of the current event loop."""
        while tasks := [task for task in self._tasks.copy() if task.get_loop() is asyncio.get_running_loop()]:
            await asyncio.wait(tasks)


class Run:
    """The result of `AsyncClient.run_of`. Any instance of the application can start, read or stop the run."""

    def __init__(
        self, session: Session, combiner: Combiner, queues: Queues, tasks: RunTasks, prefix: str, user: Id, id: Id
    ) -> None:
        self._session = session
        self._combiner = combiner
        self._queues = queues
        self._tasks = tasks
        # The outer call escapes the colons of the inner name, which becomes a single level.
        self._claim_topic = topic_name(prefix, topic_name(user, id, "claim"))
        self.topic = topic_name(prefix, topic_name(user, id))
        """The topic that has the run's events."""

    async def start(self, source: Callable[[], object], *, sse: bool = False) -> None:
        """Pipes `source()` to the topic in the background, unless the run was already started or stopped.

        The call returns as soon as that is decided. If the run fails, its readers are told so, and the error is logged.
        Heartbeats keep the topic from ending while the source is silent.

        Args:
            source: Calls the model or the agent, and returns a source for `pipe`. A stop cancels it.
            sse: As for `pipe`.
        """
        # A server may cancel the request while it claims the run. Nobody else could start the run then.
        await asyncio.shield(self._tasks.start(self._start(source, sse=sse)))

    async def response(
        self, *, after: str | None = None, patience: float = PATIENCE
    ) -> Response[AsyncGenerator[bytes]]:
        """Reads the run, like `AsyncClient.response`. Reading never starts a run."""
        return await respond(self._session, self.topic, after, patience)

    async def stop(self, last_event: object = None) -> None:
        """Ends the run without an error, and cancels its source. It does nothing if the run has ended.

        Args:
            last_event: An event that tells the readers of the stop. Default: none.
        """
        # The claim keeps a delayed request from starting the run.
        await self._end(self._claim_topic, None)
        await self._end(self.topic, last_event)

    async def _start(self, source: Callable[[], object], *, sse: bool) -> None:
        if await self._end(self._claim_topic, None):
            backlog = Backlog(self._session.codec, append=False)
            writer = self._tasks.start(self._write(backlog, source, sse=sse))
            heartbeats = self._tasks.start(self._send_heartbeats(backlog))
            writer.add_done_callback(lambda _: heartbeats.cancel())
            watcher = self._tasks.start(self._cancel_at_end(writer))
            writer.add_done_callback(lambda _: watcher.cancel())

    async def _write(self, backlog: Backlog, source: Callable[[], object], *, sse: bool) -> None:
        try:
            await pipe(self._session, self._combiner, self.topic, _open(source), backlog, PIPE_PATIENCE, sse=sse)
        except Exception:  # noqa: BLE001 (no caller is left to raise it to)
            log.exception("the run %r has failed", self.topic)

    async def _send_heartbeats(self, backlog: Backlog) -> None:
        interval = await self._heartbeat_interval()
        while interval and not backlog.is_closed:
            piece_count = backlog.piece_count
            await asyncio.sleep(interval)
            if backlog.piece_count == piece_count:
                backlog.add(HEARTBEAT)

    async def _heartbeat_interval(self) -> float:
        """The seconds between heartbeats, or 0 if the topic needs none."""
        try:
            # The run's topic may not exist yet, but its claim has the same policy.
            claim = await request(self._session, "GET", path_of(self._claim_topic), Patience(PATIENCE), dict)
        except ReplError:
            return HEARTBEAT_INTERVAL_DEFAULT
        return float(claim.get("endAfterSeconds") or claim.get("expireAfterSeconds") or 0) / HEARTBEATS_PER_IDLE_TIME

    async def _cancel_at_end(self, writer: asyncio.Task[None]) -> None:
        """`pipe` notices a stop only at its next chunk, which a tool call may delay. It still does if this fails."""
        relay = Relay(self._session, self.topic, None, inf, Format(is_resumed=False))
        with suppress(ReplError):
            async with aclosing(relay.texts()) as texts:
                async for _ in texts:
                    # A library may swallow the cancellation of this task.
                    if writer.done():
                        return
            writer.cancel()

    async def _end(self, topic: str, value: object) -> bool:
        """Returns whether this call has ended the topic. Only one call can."""
        try:
            await self._queues.publish(topic, [NewMessage(value, end=True)], PATIENCE)
        except RefusedError as error:
            if error.code != "topic-ended":
                raise
            return False
        return True


async def _open(source: Callable[[], object]) -> object:
    """Calls `source` within `pipe`, so that the readers learn of its exception."""
    opened = source()
    return await opened if isinstance(opened, Coroutine) else opened
