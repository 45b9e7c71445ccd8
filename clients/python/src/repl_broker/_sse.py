"""Parses `text/event-stream` as the HTML standard defines it (section 9.2.6).

It works on bytes, because `iter_lines` of httpx also ends a line at U+2028 and others that may occur in data.
"""

import codecs
from collections.abc import Iterator
from typing import NamedTuple

# Bounds the parser's memory. The broker never sends a larger event.
EVENT_BYTES_MAX = 16 * 1024 * 1024

# How much text that isn't valid SSE is kept for an error message.
STRAY_CHARS_MAX = 1_000


class StreamEvent(NamedTuple):
    type: str
    data: str
    id: str
    """The most recent `id` field of the stream, which may come from an earlier event."""


class Parser:
    """Takes the chunks of one stream, which may be split at any byte."""

    def __init__(self) -> None:
        self.retry = 0.0
        """The reconnection time that the server has set, in seconds."""
        self._line = bytearray()
        self._is_first_line = True
        self._is_after_cr = False
        self._type = self._id = ""
        self._data = bytearray()
        self._stray = ""

    @property
    def is_within_event(self) -> bool:
        return bool(self._line or self._data or self._type)

    def feed(self, chunk: bytes) -> Iterator[StreamEvent]:
        """Yields the events that a chunk completes. Raises `ValueError` if one exceeds `EVENT_BYTES_MAX`."""
        if not chunk:
            return

        # A CRLF may be split between two chunks.
        text = chunk.removeprefix(b"\n") if self._is_after_cr else chunk
        self._is_after_cr = chunk.endswith(b"\r")
        if b"\r" in text:
            text = text.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
        *ends, rest = text.split(b"\n")

        for end in ends:
            line = bytes(self._line) + end
            self._line.clear()
            if self._is_first_line:
                line = line.removeprefix(codecs.BOM_UTF8)
                self._is_first_line = False
            if line:
                self._take_field(line)
            elif event := self._take_event():
                yield event

        self._line += rest
        if len(self._line) + len(self._data) > EVENT_BYTES_MAX:
            raise ValueError("an event is too large: the limit is 16 MiB")

    def end(self) -> None:
        """Parses an unterminated last line when the stream ends. Such a line can't complete an event."""
        self._take_field(bytes(self._line))

    def take_stray_text(self) -> str:
        """Returns and clears the collected lines that were neither a comment nor a standard field."""
        text = self._stray
        self._stray = ""
        return text.removesuffix("\n")

    def _take_field(self, line: bytes) -> None:
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        match name:
            case b"data":
                self._data += value + b"\n"
            case b"event":
                self._type = value.decode(errors="replace")
            case b"id" if b"\0" not in value:
                self._id = value.decode(errors="replace")
            case b"retry" if value.isdigit():
                self.retry = float(value) / 1000
            case _ if name not in (b"", b"id", b"retry") and line.strip():
                self._stray = (self._stray + line.decode(errors="replace") + "\n")[:STRAY_CHARS_MAX]

    def _take_event(self) -> StreamEvent | None:
        type = self._type or "message"
        data = self._data

        self._type = ""
        self._data = bytearray()
        return StreamEvent(type, data[:-1].decode(errors="replace"), self._id) if data else None
