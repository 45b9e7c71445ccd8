"""Splits a piece of an answer that is too large for one message into *parts*, and joins them again.

All clients must split at the same places, so that a repeated answer has the same messages and idempotency keys.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from ._json import compact, parse
from ._messages import Message, NewMessage

# `PART_HEADER` holds a part's number and the total, as in `2/3`. `JSON_HEADER` is set if the joined text is JSON.
PART_HEADER = "repl.part"
JSON_HEADER = "repl.json"

PART_BYTES_MAX = 10_000

# The room that a part leaves for the message's other fields, such as its key and headers.
ENVELOPE_BYTES = 512

# The size of the largest piece that subscribers reassemble.
TEXT_BYTES_MAX = 16 * 1024 * 1024


def text_of(piece: NewMessage) -> bytes:
    """The text that is split into parts. Raises `ValueError` if it is too large to be reassembled."""
    text = (piece.value if isinstance(piece.value, str) else compact(piece.value)).encode()
    if len(text) > TEXT_BYTES_MAX:
        raise ValueError(f"a piece has {len(text)} bytes, but may have {TEXT_BYTES_MAX} at most")
    return text


def split(piece: NewMessage, message_bytes_max: int | None) -> list[NewMessage]:
    # Divide by 6, so that a part fits in a message even if JSON turns each byte into an escape such as `\u0000`.
    size = min(PART_BYTES_MAX, (message_bytes_max - ENVELOPE_BYTES) // 6) if message_bytes_max else PART_BYTES_MAX
    texts = list(_cut(text_of(piece), size)) or [""]

    headers = dict(piece.headers or {})
    if not isinstance(piece.value, str):
        headers[JSON_HEADER] = "true"

    return [
        NewMessage(
            part,
            key=piece.key if number == 1 else f"{piece.key}.{number}",
            type=piece.type,
            headers={**headers, PART_HEADER: f"{number}/{len(texts)}"},
            end=piece.end and number == len(texts),
        )
        for number, part in enumerate(texts, 1)
    ]


@dataclass
class PartialPiece:
    """The consecutive parts of a piece that have arrived so far, out of `count`."""

    count: int
    texts: list[str] = field(default_factory=list)
    length: int = 0


class Joiner:
    """Reassembles the parts in a stream, which may interleave several topics."""

    def __init__(self) -> None:
        self.unfinished: dict[str, PartialPiece] = {}
        """The piece that is being reassembled, for each topic that has one."""

    def take(self, message: Message) -> Message | None:
        """The message to deliver, if any. Raises `ValueError` for the last part of a piece that can't be joined."""
        if not (place := _place(message.headers)):
            return message
        number, count = place

        # The parts collected so far are discarded if this part is out of sequence, or makes the joined text too long.
        piece = self.unfinished.pop(message.topic, None)
        if number == 1:
            piece = PartialPiece(count)
        if piece and (len(piece.texts) + 1, piece.count) == place and isinstance(message.value, str):
            piece.texts.append(message.value)
            piece.length += len(message.value)
            if piece.length <= TEXT_BYTES_MAX:
                self.unfinished[message.topic] = piece

        if number < count:
            return None
        piece = self.unfinished.pop(message.topic, None)
        if not piece:
            raise ValueError("parts are missing, or too large")

        text = "".join(piece.texts)
        headers = {name: value for name, value in message.headers.items() if name not in (PART_HEADER, JSON_HEADER)}
        return replace(message, value=parse(text) if JSON_HEADER in message.headers else text, headers=headers)


def _place(headers: Mapping[str, str]) -> tuple[int, int] | None:
    """The part's number and the total number of parts, or `None` if the message has no valid `PART_HEADER`."""
    match = re.fullmatch("([0-9]{1,9})/([0-9]{1,9})", headers.get(PART_HEADER, ""))
    if not match:
        return None

    number, count = map(int, match.groups())
    return (number, count) if 1 <= number <= count else None


def _cut(text: bytes, size: int) -> Iterator[str]:
    start = 0
    while start < len(text):
        # `errors="ignore"` drops only a UTF-8 character that the slice cuts in half. The next part begins with it.
        part = text[start : start + size].decode(errors="ignore")
        start += len(part.encode())
        yield part
