"""Builds and sends publish requests. Every message has an idempotency key, so a request can be retried at any node."""

import math
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar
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

T = TypeVar("T")


@dataclass(eq=False, slots=True)
class Line:
    """A message, as a line of a batch."""

    json: bytes
    key: str
    end: bool
    topic: str | None
    sent: Stopwatch | None = None
    """The time since the first attempt that may have stored the message. `None` if it is certainly not stored."""

    def json_for(self, path: str) -> bytes:
        if path != MANY_TOPICS:
            return self.json
        return b'{"topic":' + compact(self.topic).encode() + b"," + self.json.removeprefix(b"{")


def message_of(message: object) -> NewMessage:
    return message if isinstance(message, NewMessage) else NewMessage(message)


def line_of(codec: Codec, message: NewMessage, topic: str | None = None) -> Line:
    key = secrets.token_urlsafe(16) if message.key is None else message.key
    members = {
        "value": message.value,
        "key": key,
        "type": message.type,
        "headers": dict(message.headers) if message.headers else None,
        "end": message.end or None,
    }
    present = {name: member for name, member in members.items() if member is not None or name == "value"}
    return Line(compact(codec.plain(present)).encode() + b"\n", key, message.end, topic)


def path_of(topic: str) -> str:
    return "/topics/" + quote(topic, safe=":")


class Batcher:
    """Combines queued messages into batches, and shrinks the batches after a failure that size may have caused."""

    def __init__(self) -> None:
        self._bytes_max = BATCH_BYTES_MAX
        self._taken_bytes = 0

    def take(self, waiting: Iterable[tuple[T, Sequence[Line], bool]]) -> list[T]:
        """Returns the first items that fit in one batch. `waiting` yields `(item, its lines, must be sent alone)`."""
        batch: list[T] = []
        count = size = 0

        for item, lines, is_alone in waiting:
            count += len(lines)
            size += sum(len(line.json) for line in lines)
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


async def post(session: Session, path: str, lines: Sequence[Line], patience: Patience) -> list[Acknowledgement]:
    """Publishes the lines as one atomic batch, with retries."""
    attempts = Attempts(session)
    while True:
        await attempts.wait(patience)
        if acknowledgements := await post_once(session, attempts, path, lines, patience):
            return acknowledgements


async def post_once(
    session: Session,
    attempts: Attempts,
    path: str,
    lines: Sequence[Line],
    patience: Patience,
    *,
    is_batch: bool = False,
    writer_seq: int | None = None,
) -> list[Acknowledgement] | None:
    """Makes one attempt, and returns `None` if another one may help.

    Args:
        is_batch: Whether the caller splits the lines after a `RefusedError`.
        writer_seq: The first line's number among the messages of a `pipe` call. A topic accepts each number only once.
    """
    # A retry sends the time since the first attempt as `ageMs`. The node rejects the retry if it may have forgotten the
    # idempotency keys by now, since it could then store duplicates.
    ages = [sent.age for line in lines if (sent := line.sent)]
    query = {"ageMs": [str(math.ceil(max(ages) * 1000))]} if ages else {}
    if writer_seq:
        query["writerSeq"] = [str(writer_seq)]

    unsent = [line for line in lines if not line.sent]
    now = Stopwatch()
    for line in unsent:
        line.sent = now

    def read(body: dict[str, Any]) -> list[Acknowledgement]:
        pairs = zip(lines, body["messages"], strict=True)
        return [Acknowledgement(each["id"], each["seq"], each["repeated"]) for _, each in pairs]

    content = b"".join(line.json_for(path) for line in lines)
    request = Request("POST", path, query, {"Content-Type": "application/x-ndjson"}, content, is_batch)
    try:
        async with attempts:
            acknowledgements = await attempts.request(request, patience, read)
            if not is_at_or_before(acknowledgements[-1].id, session.acknowledged):
                session.acknowledged = acknowledgements[-1].id
            return acknowledgements
        return None
    finally:
        if attempts.had_no_effect:
            for line in unsent:
                line.sent = None
