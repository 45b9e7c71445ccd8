"""A piece that is too large for a message is stored as parts of its text. All writers split it alike."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace

from ._json import compact, parse
from ._messages import Message, NewMessage

PART, IS_JSON = "repl.part", "repl.json"

PART_BYTES_MAX = 10_000

# For what a message has besides its value.
ENVELOPE_BYTES = 512

# The most that readers join.
TEXT_BYTES_MAX = 16 * 1024 * 1024


def text_of(piece: NewMessage) -> bytes:
    """What its parts hold together."""
    text = (piece.value if isinstance(piece.value, str) else compact(piece.value)).encode()
    if len(text) > TEXT_BYTES_MAX:
        raise ValueError(f"a piece has {len(text)} bytes, but may have {TEXT_BYTES_MAX} at most")
    return text


def split(piece: NewMessage, message_bytes_max: int | None) -> list[NewMessage]:
    # A part fits a message even if JSON escapes each byte as six.
    size = min(PART_BYTES_MAX, (message_bytes_max - ENVELOPE_BYTES) // 6) if message_bytes_max else PART_BYTES_MAX
    texts = list(_cut(text_of(piece), size)) or [""]
    headers = {**(piece.headers or {}), **({} if isinstance(piece.value, str) else {IS_JSON: "true"})}
    return [
        NewMessage(
            part,
            key=piece.key if number == 1 else f"{piece.key}.{number}",
            type=piece.type,
            headers={**headers, PART: f"{number}/{len(texts)}"},
            end=piece.end and number == len(texts),
        )
        for number, part in enumerate(texts, 1)
    ]


@dataclass
class Piece:
    """Its first parts, without a hole."""

    count: int
    texts: list[str] = field(default_factory=list)
    length: int = 0


class Joiner:
    """Takes the messages of any number of topics, in order."""

    def __init__(self) -> None:
        self.unfinished: dict[str, Piece] = {}
        """By topic."""

    def take(self, message: Message) -> Message | None:
        """The message to deliver, if any. Raises `ValueError` for the last part of a piece that can't be joined."""
        if not (place := _place(message.headers)):
            return message
        number, count = place
        piece = self.unfinished.pop(message.topic, None)
        if number == 1:
            piece = Piece(count)
        if piece and (len(piece.texts) + 1, piece.count) == place and isinstance(message.value, str):
            piece.texts.append(message.value)
            piece.length += len(message.value)
            if piece.length <= TEXT_BYTES_MAX:
                self.unfinished[message.topic] = piece
        if number < count:
            return None
        if not (piece := self.unfinished.pop(message.topic, None)):
            raise ValueError("parts are missing, or too large")
        text = "".join(piece.texts)
        headers = {name: value for name, value in message.headers.items() if name not in (PART, IS_JSON)}
        return replace(message, value=parse(text) if IS_JSON in message.headers else text, headers=headers)


def _place(headers: Mapping[str, str]) -> tuple[int, int] | None:
    """Which part a message is, and of how many."""
    match = re.fullmatch("([0-9]{1,9})/([0-9]{1,9})", headers.get(PART, ""))
    return (int(match[1]), int(match[2])) if match and 1 <= int(match[1]) <= int(match[2]) else None


def _cut(text: bytes, size: int) -> Iterator[str]:
    start = 0
    while start < len(text):
        # Only a character that the end cuts is invalid.
        part = text[start : start + size].decode(errors="ignore")
        start += len(part.encode())
        yield part
