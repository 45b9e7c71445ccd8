"""A request that publishes. Every message has an idempotency key, so it can be repeated at any node."""

import json
import math
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar
from urllib.parse import quote

from ._errors import RefusedError, ReplError, UnavailableError
from ._json import Codec, compact
from ._messages import Acknowledgement, NewMessage
from ._patience import DefaultPatience, Patience, Stopwatch
from ._session import Attempts, Session

# How many seconds a publish is retried by default: much longer than an election, yet somebody may be waiting for it.
PATIENCE: float = DefaultPatience(30)

# The broker's limits for a batch.
BATCH_LINES_MAX, BATCH_BYTES_MAX = 1_000, 4 * 1024 * 1024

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
    """Runs since the first attempt that may have stored it."""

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
    """Forms batches of what is independent. Since one is refused as a whole, it finds the cause by halving."""

    def __init__(self) -> None:
        self._count_max = BATCH_LINES_MAX

    def take(self, waiting: Iterable[tuple[T, Sequence[Line], bool]]) -> list[T]:
        """The next batch. Each item comes with its lines, and with whether it must be sent alone."""
        batch: list[T] = []
        count = size = 0
        for item, lines, is_alone in waiting:
            count, size = count + len(lines), size + sum(len(line.json) for line in lines)
            if batch and (is_alone or count > BATCH_LINES_MAX or size > BATCH_BYTES_MAX):
                break
            batch.append(item)
            if is_alone or len(batch) == self._count_max:
                break
        return batch

    def refused(self, count: int) -> None:
        self._count_max = count // 2

    def stored(self) -> None:
        self._count_max = min(2 * self._count_max, BATCH_LINES_MAX)


async def post(
    session: Session, path: str, lines: Sequence[Line], patience: Patience, writer_seq: int | None = None
) -> list[Acknowledgement]:
    """Stores all lines next to each other, or none. `writer_seq` is the number that a pipe gives the first."""
    attempts = Attempts(session)
    while True:
        await attempts.wait(patience)
        with attempts:
            return await post_once(attempts, path, lines, patience, writer_seq)


async def post_once(
    attempts: Attempts, path: str, lines: Sequence[Line], patience: Patience, writer_seq: int | None = None
) -> list[Acknowledgement]:
    # A node refuses a retry if it may have forgotten the keys by now.
    ages = [sent.age for line in lines if (sent := line.sent)]
    query = {"ageMs": [str(math.ceil(max(ages) * 1000))]} if ages else {}
    if writer_seq:
        query["writerSeq"] = [str(writer_seq)]
    unsent, now = [line for line in lines if not line.sent], Stopwatch()
    for line in unsent:
        line.sent = now
    try:
        content = b"".join(line.json_for(path) for line in lines)
        body = await attempts.request("POST", path, query, {"Content-Type": "application/x-ndjson"}, content, patience)
    except ReplError as error:
        if isinstance(error, RefusedError) or error.code == "publish-rate":
            for line in unsent:
                line.sent = None
        raise
    try:
        pairs = zip(lines, json.loads(body)["messages"], strict=True)
        return [Acknowledgement(each["id"], each["seq"], each["repeated"]) for _, each in pairs]
    except (ValueError, LookupError, TypeError) as error:
        raise UnavailableError("not-a-broker", "the response is no acknowledgement") from error
