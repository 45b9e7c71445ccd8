"""Publishes the chunks (*pieces*) of a source to a topic, in order and exactly once, and then ends the topic.

The caller's thread or task reads the source, since the source may be tied to it. A background writer publishes
concurrently, so that a piece is sent even while the source is blocked on the next one.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from ._backlog import Backlog, Entry
from ._combining import Combiner
from ._errors import RefusedError, ReplError, is_from_broker
from ._io import Background
from ._messages import Acknowledgement
from ._patience import DefaultPatience, Patience
from ._publish import BATCH_LINES_MAX, PATIENCE, Batch, path_of
from ._request import request
from ._sender import Sender
from ._session import Session, log
from ._source import read_into

# How many seconds a batch is retried by default. The broker remembers idempotency keys for ten minutes.
PIPE_PATIENCE: float = DefaultPatience(9 * 60)

# How many seconds an interrupted pipe waits for its writer to end the topic, and then for a replacement writer.
INTERRUPTED_PATIENCE = 3.0

# How many seconds the writer collects pieces for a batch. Otherwise nearly every LLM token would need its own request.
# A writer that joins others who are lingering ends with them, so that their batches are combined.
LINGER = 0.03

# A message with more bytes than this may exceed the broker's default size limit, so it gets a request of its own.
LINE_BYTES_SAFE = 60_000

# If `--message-bytes-max` is lower than this, a large piece fails instead of being split into tiny parts.
MESSAGE_BYTES_MIN = 1_024


@dataclass(frozen=True, slots=True)
class PipeResult:
    """The result of `Client.pipe`: whether it stopped early, and why."""

    stopped: bool
    """Whether `pipe` stopped early.

    Either the topic was ended (for example by a stop button or `end_after_seconds`), or another writer is publishing to
    it.
    """
    reason: Literal["lost", "already-ended"] | None = None
    """Why `pipe` stopped.

    `lost`: the topic holds another writer's response. `already-ended`: the topic had ended before this call stored its
    first chunk. In all other cases, the reason is `None`.
    """


type Outcome = PipeResult | Exception


async def pipe(
    session: Session, combiner: Combiner, topic: str, source: object, backlog: Backlog, patience: float, *, sse: bool
) -> PipeResult:
    writer = Writer(session, combiner, topic, backlog)
    background = session.io.start(lambda: writer.run(patience))

    try:
        source_error = await _read_source(session, source, backlog, sse=sse)
        backlog.close(source_error)
        await background.join()
        if writer.outcome is None:
            raise _interrupted()
    except BaseException as error:
        backlog.close(_interrupted())
        # `GeneratorExit` means that the garbage collector is closing this coroutine, which then must not await.
        if not isinstance(error, GeneratorExit):
            await session.io.finish(lambda: writer.end_after_interrupt(background))
        raise

    if isinstance(writer.outcome, Exception):
        raise writer.outcome
    if not writer.outcome.stopped and not backlog.piece_count:
        log.warning("the source for %r is empty: the topic has ended without a piece", topic)
    if writer.outcome.reason == "lost" and not writer.has_stored:
        # Only a writer that is still at work may be another attempt at the same response.
        if not await _is_open(session, topic):
            raise ReplError("topic-used", f"{topic} holds another response: give each response a topic of its own")
        log.warning("nothing was stored: %r has another writer's pieces. To continue a topic, pass append=True", topic)
    return writer.outcome


async def _is_open(session: Session, topic: str) -> bool:
    """Whether a topic is known not to have ended."""
    try:
        return await request(session, "GET", path_of(topic), Patience(PATIENCE), lambda body: not body.get("ended"))
    except ReplError:
        return False


async def _read_source(session: Session, source: object, backlog: Backlog, *, sse: bool) -> Exception | None:
    """Reads the source while the backlog is open, and then closes the source. Returns its error, if any."""
    try:
        await read_into(backlog, source, session.io, sse=sse)
    except Exception as error:  # noqa: BLE001 (`pipe` raises it)
        return error
    return None


class Writer:
    """Publishes a backlog, up to its final message."""

    def __init__(self, session: Session, combiner: Combiner, topic: str, backlog: Backlog) -> None:
        self._session = session
        self._combiner = combiner
        self._topic = topic
        self._backlog = backlog
        self._sender = Sender[Entry](session, combiner)
        # The entries that the current batch is taken from. Its retries don't add newer ones.
        self._waiting: list[Entry] = []
        self._last_seq = 0
        # The last rejection of a message that an earlier attempt may nevertheless have stored. The writer reuses that
        # message's idempotency key for the next one, so a key conflict then doesn't prove that there is another writer.
        self._ambiguous_refusal: RefusedError | None = None
        self.has_stored = False
        self.outcome: Outcome | None = None

    async def run(self, patience: float) -> None:
        # A part of the retry timeout is reserved for ending the topic with an error if a batch can't be stored.
        end_seconds = min(PATIENCE, patience / 4)
        batch_seconds = patience - end_seconds
        if isinstance(patience, DefaultPatience):
            batch_seconds = DefaultPatience(batch_seconds)

        try:
            self.outcome = await self._write_all(lambda: Patience(batch_seconds))
        except Exception as error:  # noqa: BLE001 (`pipe` raises it)
            self.outcome = await self._give_up(error, Patience(end_seconds))
        finally:
            self._backlog.close(_interrupted())

    async def end_after_interrupt(self, background: Background) -> None:
        """Tries to end the topic within seconds, even if `run` is stuck on a node or was cancelled by `asyncio.run`."""
        await background.join(INTERRUPTED_PATIENCE)
        if self.outcome is None:
            await background.cancel()

            # If the first writer runs in a thread, it can't be cancelled, and may continue alongside its successor.
            # That causes no duplicates, since both send the same messages with the same idempotency keys.
            successor = Writer(self._session, self._combiner, self._topic, self._backlog.copy())
            patience = Patience(INTERRUPTED_PATIENCE)
            with suppress(ReplError):
                await successor._write_all(lambda: patience)

    async def _give_up(self, error: Exception, patience: Patience) -> Outcome:
        """Tries to end the topic with an error, after the writer has failed."""
        if (failure := self._final_error()) is not None:
            return failure

        # If the backlog is closed and empty, the final message is stored, so the topic has already ended.
        if self._backlog or not self._backlog.is_closed:
            self._backlog.abandon(error, keeps_sent=not _is_about_message(error))
            # If this write fails too, subscribers wait until the topic's `endAfterSeconds` setting ends the topic.
            with suppress(Exception):
                return await self._write_all(lambda: patience)
        return error

    async def _write_all(self, patience: Callable[[], Patience]) -> Outcome:
        """Publishes batches until the final message is stored. `patience` returns the retry timeout for each batch."""
        backlog = self._backlog
        outcome = PipeResult(stopped=False)
        try:
            while not backlog.is_closed or backlog:
                self._session.io.closing.check()
                # The last messages of a pipe linger only to be combined with those of other pipes.
                is_due = len(backlog) >= BATCH_LINES_MAX or (backlog.is_closed and not self._sender.has_combined)
                await self._write_batch(patience(), 0 if is_due else LINGER)
        except RefusedError as error:
            if error.code in ("key-reused", "writer-seq-reused"):
                # The conflict may be with this writer's own earlier attempt, rather than with another writer.
                if self._ambiguous_refusal:
                    raise self._ambiguous_refusal from None
                return PipeResult(stopped=True, reason="lost")
            if error.code != "topic-ended":
                raise
            outcome = PipeResult(stopped=True, reason=None if self.has_stored else "already-ended")

        failure = self._final_error()
        return outcome if failure is None else failure

    def _final_error(self) -> Exception | None:
        """The error that the final message reports, if any. Returns `None` while earlier messages are still queued."""
        # Read the error before the length, since another thread may close the backlog in between.
        error = self._backlog.error
        return error if len(self._backlog) <= 1 else None

    async def _write_batch(self, patience: Patience, linger: float) -> None:
        """Publishes the oldest entries, if there are any after `linger` seconds."""
        self._sender.reset()
        self._waiting = []

        acknowledgements = None
        try:
            while acknowledgements is None:
                await self._sender.wait(patience)
                acknowledgements = await self._sender.attempt(self._take, patience, linger)
        except RefusedError as error:
            self._split(self._waiting[0], error)
            return

        if acknowledgements:
            self._ambiguous_refusal = None
            self._backlog.remove_first(len(acknowledgements))
        for acknowledgement in acknowledgements:
            self._record_acknowledgement(acknowledgement)

    def _take(self) -> Batch[Entry]:
        self._waiting = self._waiting or self._backlog.first()
        entries = self._sender.batcher.take([(each, [each.line], _must_be_sent_alone(each)) for each in self._waiting])
        return Batch(self._topic, [each.line for each in entries], entries, self._backlog.writer_seq)

    def _split(self, rejected: Entry, refusal: RefusedError) -> None:
        """Splits a piece that is too large. Raises any other refusal."""
        line, _, piece = rejected
        if line.sent and (refusal.code == "key-forgotten" or not is_from_broker(refusal.problem)):
            self._ambiguous_refusal = refusal
        if refusal.status != 413 or not piece:
            raise refusal

        limit = refusal.problem.get("maxBytes")
        if limit is not None and limit < MESSAGE_BYTES_MIN:
            raise refusal
        self._backlog.split_first(piece, limit)

    def _record_acknowledgement(self, acknowledgement: Acknowledgement) -> None:
        # If `seq` goes back, the topic was deleted and then recreated. A `seq` of 0 proves nothing: the broker hides
        # the real number from those who publish to another user's inbox.
        if 0 < acknowledgement.seq <= self._last_seq and not acknowledgement.repeated:
            raise ReplError("topic-deleted", "the first pieces were deleted")

        self._last_seq = max(self._last_seq, acknowledgement.seq)
        self.has_stored |= not acknowledgement.repeated


def _must_be_sent_alone(entry: Entry) -> bool:
    return entry.line.end or entry.size > LINE_BYTES_SAFE


def _is_about_message(error: Exception) -> bool:
    """Whether the message itself was rejected, rather than the token for example, so that resending it is useless."""
    if not isinstance(error, RefusedError):
        return False
    if not is_from_broker(error.problem):
        return error.status != 401
    return error.status in (400, 413, 422) or error.code == "key-forgotten"


def _interrupted() -> ReplError:
    return ReplError("cancelled", "the writer was interrupted")
