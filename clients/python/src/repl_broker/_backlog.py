"""The messages of a pipe that are not acknowledged yet.

A piece's key is its number, so of several writers of one answer only those go on that write the same. The TypeScript
client and `repl pub --sse` number and split pieces alike.
"""

import threading
from collections import deque
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice, takewhile
from typing import NamedTuple

from ._json import Codec, compact
from ._messages import NewMessage
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, Line, line_of, message_of
from ._sdk import for_readers

# A longer line may exceed a node's `--message-bytes-max`. Up to the second size it is tried, since that can be raised.
LINE_BYTES_SAFE, LINE_BYTES_MAX = 60_000, 1024 * 1024

# A part fits a message even if JSON escapes each byte as six.
PART_BYTES_MAX = 10_000

# The most that readers join.
TEXT_BYTES_MAX = 16 * 1024 * 1024

# How much of a failure's message the topic's readers get.
CAUSE_CHARS_MAX = 1_000


class Entry(NamedTuple):
    line: Line
    large: NewMessage | None = None
    """The piece, if it is split when it turns out too large."""


class Backlog:
    """One thread adds to it, and another takes from it."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        # Reentrant, since the garbage collector may end a pipe at any moment.
        self._lock = threading.RLock()
        self._entries: deque[Entry] = deque()
        self._bytes = 0
        self._count = 0
        self.is_closed = False
        """Whether the final message was added."""
        self.error: Exception | None = None
        """The failure that the final message reports."""

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_full(self) -> bool:
        return len(self) >= 2 * BATCH_LINES_MAX or self._bytes >= 2 * BATCH_BYTES_MAX

    def add(self, piece: object) -> None:
        message = message_of(piece)
        key = self._next_key if message.key is None else message.key
        message = replace(message, value=self._codec.plain(message.value), key=key)
        line = line_of(self._codec, message)
        size = len(line.json.rstrip())
        if size > LINE_BYTES_MAX:
            entries = self._parts_of(message)
        else:
            entries = [Entry(line, message if size > LINE_BYTES_SAFE else None)]
        with self._lock:
            if not self.is_closed:
                self._count += 1
                self._extend(entries)

    def close(self, error: Exception | None) -> None:
        """Adds the final message, unless it has one."""
        with self._lock:
            if not self.is_closed:
                self._add_final(self._next_key, error)

    def abandon(self, error: Exception, *, keeps_sent: bool) -> None:
        """Replaces what waits with a failed end, unless the final message may be stored.

        The end gets the first key that is surely free, so messages that may be stored have to be sent again before it.
        """
        with self._lock:
            kept = list(takewhile(lambda entry: keeps_sent and entry.line.sent, self._entries))
            if self.is_closed and kept and len(kept) == len(self):
                return
            key = self._entries[len(kept)].line.key if len(kept) < len(self) else self._next_key
            self._entries, self._bytes = deque(), 0
            self._extend(kept)
            self._add_final(key, error)

    def first(self) -> list[Entry]:
        """Enough for a batch."""
        with self._lock:
            return list(islice(self._entries, BATCH_LINES_MAX))

    def remove_first(self, count: int) -> None:
        with self._lock:
            self._bytes -= sum(len(self._entries.popleft().line.json) for _ in range(count))

    def split_first(self, piece: NewMessage) -> None:
        parts = self._parts_of(piece)
        with self._lock:
            rest, self._entries, self._bytes = list(self._entries)[1:], deque(), 0
            self._extend(parts + rest)

    def copy(self) -> "Backlog":
        """For another writer. This one must be closed."""
        copy = Backlog(self._codec)
        with self._lock:
            copy._extend(list(self._entries))
        copy.is_closed, copy.error = True, self.error
        return copy

    @property
    def _next_key(self) -> str:
        return f"piece-{self._count + 1}"

    def _extend(self, entries: list[Entry]) -> None:
        self._entries += entries
        self._bytes += sum(len(entry.line.json) for entry in entries)

    def _add_final(self, key: str, error: Exception | None) -> None:
        final = NewMessage(None, key=key, end=True)
        if error is not None:
            cause = (str(for_readers(error)) or type(error).__name__)[:CAUSE_CHARS_MAX]
            final = replace(final, value=cause.encode(errors="replace").decode(), headers={"repl.end": "failed"})
        self._extend([Entry(line_of(self._codec, final))])
        self.error, self.is_closed = error, True

    def _parts_of(self, piece: NewMessage) -> list[Entry]:
        text = (piece.value if isinstance(piece.value, str) else compact(piece.value)).encode()
        if len(text) > TEXT_BYTES_MAX:
            raise ValueError(f"a piece has {len(text)} bytes, but may have {TEXT_BYTES_MAX} at most")
        texts = list(_cut(text)) or [""]
        parts = (
            NewMessage(
                part,
                key=piece.key if number == 1 else f"{piece.key}.{number}",
                type=piece.type,
                headers={**(piece.headers or {}), "repl.part": f"{number}/{len(texts)}"},
                end=piece.end and number == len(texts),
            )
            for number, part in enumerate(texts, 1)
        )
        return [Entry(line_of(self._codec, part)) for part in parts]


def _cut(text: bytes) -> Iterator[str]:
    start = 0
    while start < len(text):
        # Only a character that the end cuts is invalid.
        part = text[start : start + PART_BYTES_MAX].decode(errors="ignore")
        start += len(part.encode())
        yield part
