"""Builds and sends publish requests. Every message has an idempotency key, so a request can be retried at any node."""

import math
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._errors import UnavailableError
from ._exchange import Request
from ._json import Codec, compact
from ._messages import Acknowledgement, NewMessage
from ._patience import DefaultPatience, Patience, Stopwatch
from ._session import Attempts, Session
from ._start import is_at_or_before

# The default retry timeout, in seconds: much longer than a leader election, but bearable for a waiting caller.
PATIENCE: float = DefaultPatience(30)

# The broker's limits for a batch.
BATCH_LINES_MAX = 1_000
BATCH_BYTES_MAX = 4 * 1024 * 1024

# The size limit of a batch after a timeout. A link of 64 kbit/s carries this much within the default `timeout`.
SLOW_BATCH_BYTES_MAX = 64 * 1024

MANY_TOPICS = "/messages"

NDJSON = {"Content-Type": "application/x-ndjson"}


@dataclass(eq=False, slots=True)
class Line:
    """A message, as a line of a batch."""

    json: bytes
    key: str
    end: bool
    topic: str | None
    sent: Stopwatch | None = None
    """The time since the first attempt that may have stored the message. `None` if it is certainly not stored."""

    @property
    def json_with_topic(self) -> bytes:
        return b'{"topic":' + compact(self.topic).encode() + b"," + self.json.removeprefix(b"{")


@dataclass(eq=False, slots=True)
class Batch[T]:
    """Messages that are stored together or not at all."""

    topic: str | None
    """`None` if each line names its own topic."""
    lines: Sequence[Line]
    items: Sequence[T] = ()
    """The calls or pieces that the lines come from. A rejected batch with several items can be split."""
    writer_seq: int | None = None
    """The first line's number among the messages of a `pipe` call. A topic accepts each number only once."""
    _unsent: Sequence[Line] = ()

    def begin_attempt(self, now: Stopwatch) -> dict[str, int]:
        """Marks the lines as sent, and returns the parameters of the attempt."""
        parameters = {}

        # A retry sends the time since the first attempt as `ageMs`. The node rejects the retry if it may have forgotten
        # the idempotency keys by now, since it could then store duplicates.
        self._unsent = [line for line in self.lines if not line.sent]
        if len(self._unsent) < len(self.lines):
            age = max((sent.age for line in self.lines if (sent := line.sent)), default=0)
            parameters["ageMs"] = math.ceil(age * 1000)
        if self.writer_seq:
            parameters["writerSeq"] = self.writer_seq

        for line in self._unsent:
            line.sent = now
        return parameters

    def note_no_effect(self) -> None:
        """Records that the latest attempt has certainly stored nothing."""
        for line in self._unsent:
            line.sent = None


def message_of(message: object) -> NewMessage:
    return message if isinstance(message, NewMessage) else NewMessage(message)


def line_of(codec: Codec, message: NewMessage, topic: str | None = None) -> Line:
    key = secrets.token_urlsafe(16) if message.key is None else message.key
    text = f'{{"value":{compact(codec.plain(message.value))},"key":{compact(codec.plain(key))}'
    if message.type is not None:
        text += f',"type":{compact(codec.plain(message.type))}'
    if message.headers:
        text += f',"headers":{compact(codec.plain(dict(message.headers)))}'
    if message.end:
        text += f',"end":{compact(codec.plain(message.end))}'
    return Line(f"{text}}}\n".encode(), key, message.end, topic)


def path_of(topic: str) -> str:
    return "/topics/" + quote(topic, safe=":")


class Batcher:
    """Combines queued messages into batches, and shrinks the batches after a failure that size may have caused."""

    def __init__(self) -> None:
        self._bytes_max = BATCH_BYTES_MAX
        self._taken_bytes = 0

    def take[T](self, waiting: Iterable[tuple[T, Sequence[Line], bool]]) -> list[T]:
        """Returns the first items that fit in one batch. `waiting` yields `(item, its lines, must be sent alone)`."""
        batch: list[T] = []
        count = size = 0

        for item, lines, is_alone in waiting:
            count += len(lines)
            for line in lines:
                size += len(line.json)
            if batch and (is_alone or count > BATCH_LINES_MAX or size > self._bytes_max):
                break

            batch.append(item)
            self._taken_bytes = size
            if is_alone:
                break
        return batch

    def refused(self) -> None:
        """Halves the size limit. The broker rejects a batch as a whole, so halving isolates the offending message."""
        self._bytes_max = self._taken_bytes // 2

    def failed(self, failure: UnavailableError) -> None:
        """Lowers the size limit if the batch may have been too large for the link or for a proxy."""
        if failure.code == "timeout" or failure.status in (408, 413):
            self._bytes_max = min(self._taken_bytes // 4, SLOW_BATCH_BYTES_MAX)

    def stored(self, *, is_quick: bool) -> None:
        """Doubles the size limit if the batch was stored well within the timeout."""
        if is_quick:
            self._bytes_max = min(2 * max(self._bytes_max, self._taken_bytes), BATCH_BYTES_MAX)


async def post[T](session: Session, batch: Batch[T], patience: Patience) -> list[Acknowledgement]:
    """Publishes a batch, with retries."""
    attempts = Attempts(session)
    while True:
        await attempts.wait(patience)
        if acknowledgements := await post_once(session, attempts, batch, patience):
            return acknowledgements


async def post_once[T](
    session: Session, attempts: Attempts, batch: Batch[T], patience: Patience
) -> list[Acknowledgement] | None:
    """Makes one attempt on the batch's own route, and returns `None` if another one may help."""
    if batch.topic is None:
        path = MANY_TOPICS
        content = b"".join(line.json_with_topic for line in batch.lines)
    else:
        path = path_of(batch.topic)
        content = b"".join(line.json for line in batch.lines)

    query = {name: str(number) for name, number in batch.begin_attempt(Stopwatch()).items()}
    request = Request("POST", path, query, NDJSON, content, is_batch=len(batch.items) > 1)
    try:
        async with attempts:
            return await attempts.request(request, patience, lambda body: acknowledgements_of(session, batch, body))
        return None
    finally:
        if attempts.had_no_effect:
            batch.note_no_effect()


def acknowledgements_of[T](session: Session, batch: Batch[T], body: Mapping[str, Any]) -> list[Acknowledgement]:
    """Reads the response to a batch, and records its cursor in the session."""
    acknowledgements = [Acknowledgement(each["id"], each["seq"], each["repeated"]) for each in body["messages"]]
    if len(acknowledgements) != len(batch.lines):
        raise ValueError("the broker acknowledges each message")

    if not is_at_or_before(acknowledgements[-1].id, session.acknowledged):
        session.acknowledged = acknowledgements[-1].id
    return acknowledgements
