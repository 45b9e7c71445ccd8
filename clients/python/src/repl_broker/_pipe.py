"""Publishes the pieces of one whole to a topic, in order and exactly once, and then ends the topic.

The source is read by the caller's thread or task, to which it may be tied. A writer in the background publishes
meanwhile, so that no piece waits for the next one.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from ._backlog import Backlog, Entry
from ._errors import RefusedError, ReplError, is_from_broker
from ._io import Background
from ._messages import Acknowledgement
from ._patience import DefaultPatience, Patience
from ._publish import BATCH_LINES_MAX, PATIENCE, Batcher, path_of, post_once
from ._session import Attempts, Session, log
from ._source import read_into

# How many seconds a batch is retried by default. The broker remembers idempotency keys for ten minutes.
PIPE_PATIENCE: float = DefaultPatience(9 * 60)

# How many seconds an interrupted pipe waits for its writer, and then for another that takes over.
INTERRUPTED_PATIENCE = 3.0

# How many seconds pieces are collected for a batch. Without it, nearly every token of a model takes a request.
LINGER = 0.03

# A longer line may well be too large, and is sent alone.
LINE_BYTES_SAFE = 60_000

# With a lower `--message-bytes-max`, a part would hold next to nothing.
MESSAGE_BYTES_MIN = 1_024


@dataclass(frozen=True, slots=True)
class PipeResult:
    """The result of `Client.pipe`: whether it stopped early, and why."""

    stopped: bool
    """Whether `pipe` stopped early.

    Either the topic was ended (for example by a stop button or `end_after_seconds`), or another writer is publishing to
    it.
    """
    # Programs of version 0.2.0 compare with `PipeResult(stopped=True)`.
    reason: Literal["lost", "already-ended"] | None = field(default=None, compare=False)
    """Why `pipe` stopped.

    `lost`: the topic holds another writer's response. `already-ended`: the topic had ended before this call stored its
    first chunk. In all other cases, the reason is `None`.
    """


Outcome: TypeAlias = PipeResult | Exception


async def pipe(session: Session, topic: str, source: object, patience: float, append: bool) -> PipeResult:
    backlog = Backlog(session.codec, append=append)
    writer = Writer(session, topic, backlog)
    background = session.io.start(writer.run(patience))
    try:
        backlog.close(await _copy(session, source, backlog))
        await background.join()
        if writer.outcome is None:
            raise _interrupted()
    except BaseException as error:
        backlog.close(_interrupted())
        # A task that the garbage collector ends can't wait for anything.
        if not isinstance(error, GeneratorExit):
            await session.io.finish(lambda: writer.hurry(background))
        raise
    if isinstance(writer.outcome, Exception):
        raise writer.outcome
    if not writer.outcome.stopped and not backlog.piece_count:
        log.warning("the source for %r is empty: the topic has ended without a piece", topic)
    if writer.outcome.reason == "lost" and not writer.has_stored:
        log.warning("nothing was stored: %r has another writer's pieces. To continue a topic, pass append=True", topic)
    return writer.outcome


async def _copy(session: Session, source: object, backlog: Backlog) -> Exception | None:
    """Reads the source for as long as the backlog is open, and closes it. Returns its failure."""
    try:
        await read_into(backlog, source, session.io)
    except Exception as error:  # noqa: BLE001 (`pipe` raises it)
        return error
    return None


class Writer:
    """Publishes a backlog, up to its final message."""

    def __init__(self, session: Session, topic: str, backlog: Backlog) -> None:
        self._session = session
        self._topic = topic
        self._backlog = backlog
        self._batcher = Batcher()
        self._last_seq = 0
        # Why the first message was replaced, although it may be stored.
        self._doubt: RefusedError | None = None
        self.has_stored = False
        self.outcome: Outcome | None = None

    async def run(self, patience: float) -> None:
        # The failed end of a batch that is given up is part of its patience.
        for_end = min(PATIENCE, patience / 4)
        for_batch = DefaultPatience(patience - for_end) if isinstance(patience, DefaultPatience) else patience - for_end
        try:
            self.outcome = await self._write_all(lambda: Patience(for_batch))
        except Exception as error:  # noqa: BLE001 (`pipe` raises it)
            self.outcome = await self._give_up(error, Patience(for_end))
        finally:
            self._backlog.close(_interrupted())

    async def hurry(self, background: Background) -> None:
        """Ends the topic soon, although `run` may wait for a node that hangs, or was cancelled by `asyncio.run`."""
        await background.join(INTERRUPTED_PATIENCE)
        if self.outcome is None:
            await background.cancel()
            # A thread goes on, but sends the same messages with the same keys.
            successor = Writer(self._session, self._topic, self._backlog.copy())
            patience = Patience(INTERRUPTED_PATIENCE)
            with suppress(ReplError):
                await successor._write_all(lambda: patience)

    async def _give_up(self, error: Exception, patience: Patience) -> Outcome:
        if (failure := self._failure()) is not None:
            return failure
        # The acknowledgement of the final message may have shown the failure.
        if self._backlog or not self._backlog.is_closed:
            self._backlog.abandon(error, keeps_sent=not _is_about_message(error))
            # If this fails too, `endAfterSeconds` tells the readers.
            with suppress(Exception):
                return await self._write_all(lambda: patience)
        return error

    async def _write_all(self, patience: Callable[[], Patience]) -> Outcome:
        """`patience` is called for each batch."""
        backlog = self._backlog
        outcome = PipeResult(stopped=False)
        try:
            while not backlog.is_closed or backlog:
                self._session.io.closing.check()
                if not backlog.is_closed and len(backlog) < BATCH_LINES_MAX:
                    await self._session.io.sleep(LINGER)
                if backlog:
                    await self._write_batch(patience())
        except RefusedError as error:
            if error.code in ("key-reused", "writer-seq-reused"):
                # The other writer may be this one.
                if self._doubt:
                    raise self._doubt from None
                return PipeResult(stopped=True, reason="lost")
            if error.code != "topic-ended":
                raise
            outcome = PipeResult(stopped=True, reason=None if self.has_stored else "already-ended")
        return outcome if (failure := self._failure()) is None else failure

    def _failure(self) -> Exception | None:
        """The cause of a failed end that no piece precedes any more. It counts, whether that end is stored or not."""
        # First, since another thread may close the backlog meanwhile.
        error = self._backlog.error
        return error if len(self._backlog) <= 1 else None

    async def _write_batch(self, patience: Patience) -> None:
        attempts, waiting = Attempts(self._session), self._backlog.first()
        path, writer_seq = path_of(self._topic), self._backlog.writer_seq
        while True:
            await attempts.wait(patience)
            batch = self._batcher.take(
                (each, [each.line], each.line.end or each.size > LINE_BYTES_SAFE) for each in waiting
            )
            lines = [each.line for each in batch]
            try:
                acknowledgements = await post_once(
                    self._session, attempts, path, lines, patience, is_batch=len(batch) > 1, writer_seq=writer_seq
                )
            except RefusedError as error:
                self._make_smaller(batch, error)
                return
            if acknowledgements:
                break
            self._batcher.failed(attempts.failure)
        self._doubt = None
        self._batcher.stored(is_quick=attempts.is_quick)
        self._backlog.remove_first(len(batch))
        for acknowledgement in acknowledgements:
            self._note(acknowledgement)

    def _make_smaller(self, batch: list[Entry], refusal: RefusedError) -> None:
        """Raises the refusal if that can't help."""
        # What readers get must not depend on how pieces fell into batches.
        if len(batch) > 1:
            self._batcher.refused()
            return
        [(line, _, piece)], limit = batch, refusal.problem.get("maxBytes")
        if line.sent and (refusal.code == "key-forgotten" or not is_from_broker(refusal.problem)):
            self._doubt = refusal
        if refusal.status != 413 or not piece or (limit is not None and limit < MESSAGE_BYTES_MIN):
            raise refusal
        self._backlog.split_first(piece, limit)

    def _note(self, acknowledgement: Acknowledgement) -> None:
        # A publish may create a deleted topic anew. An inbox shows every `seq` as 0.
        if 0 < acknowledgement.seq <= self._last_seq and not acknowledgement.repeated:
            raise ReplError("topic-deleted", "the first pieces were deleted")
        self._last_seq = max(self._last_seq, acknowledgement.seq)
        self.has_stored |= not acknowledgement.repeated


def _is_about_message(error: Exception) -> bool:
    """Then sending it again is of no use. Another refusal, as of a token, says nothing about earlier attempts."""
    if not isinstance(error, RefusedError):
        return False
    if not is_from_broker(error.problem):
        return error.status != 401
    return error.status in (400, 413, 422) or error.code == "key-forgotten"


def _interrupted() -> ReplError:
    return ReplError("cancelled", "the writer was interrupted")
