"""Publishes the pieces of one whole to a topic, in order and exactly once, and then ends the topic.

The source is read by the caller's thread or task, to which it may be tied. A writer in the background publishes
meanwhile, so that no piece waits for the next one.
"""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterable
from contextlib import suppress
from dataclasses import dataclass
from inspect import isawaitable

from ._errors import RefusedError, ReplError
from ._messages import NewMessage
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, PATIENCE, line_of, publish
from ._session import DefaultPatience, Session

# How many seconds a batch is retried by default. The broker remembers idempotency keys for ten minutes.
PIPE_PATIENCE: float = DefaultPatience(9 * 60)

# How many seconds an interrupted pipe waits for its last pieces, and then again for its final message.
INTERRUPTED_PATIENCE = 3.0

# How many seconds pieces are collected for a batch. Without it, nearly every token of a model takes a request.
LINGER = 0.03

# Pieces that may wait for the writer. Then the source waits.
BACKLOG_MAX = 2 * BATCH_LINES_MAX

# How much of a failure's message the topic's readers get.
CAUSE_CHARS_MAX = 1_000


@dataclass(frozen=True, slots=True)
class PipeResult:
    """How a pipe has ended."""

    stopped: bool
    """Whether somebody else ended the topic first, such as a stop button or `endAfterSeconds`."""


async def pipe(session: Session, topic: str, pieces: AsyncIterable[object], patience: float) -> PipeResult:
    writer = Writer(session, topic, patience)
    join = session.io.start(writer.run())
    try:
        await _copy(pieces, writer)
    except Exception as error:  # noqa: BLE001 (`result` raises it)
        writer.close(error)
    except BaseException:
        writer.close(ReplError("cancelled", "the writer was interrupted"))
        await join(INTERRUPTED_PATIENCE)
        await writer.abandon()
        raise
    else:
        writer.close()
    await join(None)
    return writer.result()


async def _copy(pieces: AsyncIterable[object], writer: "Writer") -> None:
    iterator = aiter(pieces)
    try:
        async for piece in iterator:
            if not await writer.put(line_of(piece)):
                break
    finally:
        if isinstance(iterator, AsyncGenerator):
            await iterator.aclose()
        # The streams of SDKs are no generators.
        if (close := getattr(pieces, "close", None)) and isawaitable(closed := close()):
            await closed


class Writer:
    """One thread may call `run` and another the rest. Only the deque is changed by both, so there is no lock."""

    def __init__(self, session: Session, topic: str, patience: float) -> None:
        self._session = session
        self._topic = topic
        self._patience = patience
        self._backlog: deque[bytes] = deque()
        self._is_closed = False
        self._source_error: Exception | None = None
        self._outcome: PipeResult | Exception | None = None
        self._last_seq = 0

    async def put(self, line: bytes) -> bool:
        """Queues a line. Returns whether more are wanted."""
        self._backlog.append(line)
        while len(self._backlog) >= BACKLOG_MAX and self._outcome is None:
            await self._session.io.sleep(LINGER)
        return self._outcome is None

    def close(self, error: Exception | None = None) -> None:
        """No more lines will come, because the source is complete or has failed."""
        self._source_error = error
        self._is_closed = True

    async def abandon(self) -> None:
        """Ends the topic as failed, unless `run` has ended it. `asyncio.run` cancels that too."""
        if self._outcome is None and self._source_error:
            self._outcome = self._source_error
            await self._end_as_failed(self._source_error, INTERRUPTED_PATIENCE)

    def result(self) -> PipeResult:
        if isinstance(self._outcome, PipeResult):
            return self._outcome
        raise self._outcome or ReplError("cancelled", "the writer was interrupted")

    async def run(self) -> None:
        try:
            await self._write_all()
            self._outcome = PipeResult(stopped=False)
        except Exception as error:  # noqa: BLE001 (`result` raises it)
            if isinstance(error, RefusedError) and error.code == "topic-ended" and error is not self._source_error:
                self._outcome = PipeResult(stopped=True)
            else:
                self._outcome = error
                await self._end_as_failed(error, PATIENCE)

    async def _write_all(self) -> None:
        while not self._is_closed or self._backlog:
            if not self._is_closed and len(self._backlog) < BATCH_LINES_MAX:
                await self._session.io.sleep(LINGER)
            await self._write(self._take_batch())
        if self._source_error is not None:
            raise self._source_error
        await self._write([line_of(NewMessage(None, end=True))])

    def _take_batch(self) -> list[bytes]:
        batch: list[bytes] = []
        size = 0
        while self._backlog and len(batch) < BATCH_LINES_MAX:
            size += len(self._backlog[0])
            if batch and size > BATCH_BYTES_MAX:
                break
            batch.append(self._backlog.popleft())
        return batch

    async def _write(self, batch: list[bytes]) -> None:
        try:
            acknowledgements = await publish(self._session, self._topic, batch, self._patience)
        except RefusedError as error:
            # A batch is refused as a whole. What readers get must not depend on how pieces fell into batches.
            await self._write(batch[: error.problem.get("line", 1) - 1])
            raise
        for acknowledgement in acknowledgements:
            # A publish may create a deleted topic anew. An inbox shows every `seq` as 0.
            if 0 < acknowledgement.seq <= self._last_seq and not acknowledgement.repeated:
                raise ReplError("topic-deleted", "the first pieces were deleted")
            self._last_seq = max(self._last_seq, acknowledgement.seq)

    async def _end_as_failed(self, error: Exception, patience: float) -> None:
        cause = (str(error) or type(error).__name__)[:CAUSE_CHARS_MAX].encode(errors="replace").decode()
        last = NewMessage(cause, headers={"repl.end": "failed"}, end=True)
        # If this fails too, `endAfterSeconds` tells the readers.
        with suppress(ReplError):
            await publish(self._session, self._topic, [line_of(last)], min(self._patience, patience))
