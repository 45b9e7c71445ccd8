"""Publishing. Every message has an idempotency key, so a request can be repeated at any node."""

import json
import math
import secrets
from collections.abc import Iterable, Mapping, Sequence
from urllib.parse import quote

from ._errors import RefusedError, UnavailableError
from ._messages import Acknowledgement, NewMessage
from ._session import Attempts, DefaultPatience, Session

# How many seconds a publish is retried by default: much longer than an election, yet somebody may be waiting for it.
PATIENCE: float = DefaultPatience(30)

# The broker's limits for a batch.
BATCH_LINES_MAX, BATCH_BYTES_MAX = 1_000, 4 * 1024 * 1024


def line_of(message: object, topic: str | None = None) -> bytes:
    """A `NewMessage` or a bare value, as a line of a batch."""
    if not isinstance(message, NewMessage):
        message = NewMessage(message)
    members = {
        "topic": topic,
        "value": message.value,
        "key": secrets.token_urlsafe(16) if message.key is None else message.key,
        "type": message.type,
        "headers": dict(message.headers) if message.headers else None,
        "end": message.end or None,
    }
    present = {name: member for name, member in members.items() if member is not None or name == "value"}
    return json.dumps(present, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode() + b"\n"


def lines_of(messages: Iterable[object]) -> list[bytes]:
    if isinstance(messages, str | bytes | Mapping):
        raise TypeError(f"a batch is a list of values, not one {type(messages).__name__}")
    return [line_of(message) for message in messages]


async def publish(session: Session, topic: str, lines: Sequence[bytes], patience: float) -> list[Acknowledgement]:
    """Stores all lines next to each other, or none."""
    return await _post(session, "/topics/" + quote(topic, safe=":"), lines, patience)


async def publish_all(
    session: Session, messages: Iterable[tuple[str, object]], patience: float
) -> list[Acknowledgement]:
    """As `publish`, for messages that each have a topic."""
    lines = [_line_of_pair(pair) for pair in messages]
    for count, limit, unit in (
        (len(lines), BATCH_LINES_MAX, "messages"),
        (sum(map(len, lines)), BATCH_BYTES_MAX, "bytes"),
    ):
        if count > limit:
            raise ValueError(f"publish_all takes at most {limit} {unit}, not {count}")
    try:
        return await _post(session, "/messages", lines, patience)
    except RefusedError as error:
        if error.code != "route-not-found":
            raise
        detail = "This node is too old to publish to many topics at once. Upgrade all nodes."
        raise RefusedError("not-upgraded", detail, error.status, error.problem) from error


def _line_of_pair(pair: object) -> bytes:
    # Unpacking would also take a dict of two members, or a name of two letters.
    match pair:
        case (str(topic), message):
            return line_of(message, topic)
        case _:
            raise TypeError("publish_all takes pairs of a topic and a message, such as the items() of a dict")


async def _post(session: Session, path: str, lines: Sequence[bytes], patience: float) -> list[Acknowledgement]:
    if not lines:
        return []
    headers, content = {"Content-Type": "application/x-ndjson"}, b"".join(lines)
    attempts = Attempts(session, patience)
    while True:
        async with attempts:
            # A node refuses a retry if it may have forgotten the keys by now.
            query = {"ageMs": [str(math.ceil(attempts.sent_age * 1000))]} if attempts.is_repeated else {}
            response = await attempts.send("POST", path, query=query, headers=headers, content=content)
            return _acknowledgements(await session.io.read(response))


def _acknowledgements(body: bytes) -> list[Acknowledgement]:
    try:
        return [Acknowledgement(each["id"], each["seq"], each["repeated"]) for each in json.loads(body)["messages"]]
    except (ValueError, LookupError, TypeError) as error:
        raise UnavailableError("not-a-broker", "the response is no acknowledgement") from error
