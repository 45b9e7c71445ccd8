"""The messages of a pipe that are not acknowledged yet.

A piece's key is its number, so of several writers of one answer only those go on that write the same. The broker
forgets keys, but a topic remembers how many messages its writer has counted. The TypeScript client and
`repl pub --sse` number pieces and messages alike.
"""

import secrets
import threading
from collections import deque
from dataclasses import replace
from itertools import islice, takewhile
from typing import NamedTuple

from ._json import Codec
from ._messages import NewMessage
from ._parts import split, text_of
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, Line, line_of, message_of
from ._sdk import for_readers

# No node takes a longer line, whatever its `--message-bytes-max`.
LINE_BYTES_MAX = 1024 * 1024

# How much of a failure's message the topic's readers get.
CAUSE_CHARS_MAX = 1_000


class Entry(NamedTuple):
    line: Line
    size: int
    piece: NewMessage | None = None
    """What is split if the line turns out too large. A part and the final message have none."""


class Backlog:
    """One thread adds to it, and another takes from it."""

    def __init__(self, codec: Codec, *, append: bool) -> None:
        self._codec = codec
        self._prefix = secrets.token_urlsafe(16) if append else "piece"
        # Reentrant, since the garbage collector may end a pipe at any moment.
        self._lock = threading.RLock()
        self._entries: deque[Entry] = deque()
        self._bytes = 0
        self.piece_count = 0
        self.writer_seq = None if append else 1
        """The number of the first message that waits, if they are counted."""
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
        entry = Entry(line, len(line.json), message)
        if len(line.json.rstrip()) > LINE_BYTES_MAX:
            # Raises while the piece has never been sent.
            text_of(message)
            # Less is enough for a refusal that names the node's limit.
            entry = entry._replace(line=line_of(self._codec, NewMessage("x" * LINE_BYTES_MAX, key=key)))
        with self._lock:
            if not self.is_closed:
                # With keys of its own, the application says what is a repeat, and may begin anywhere.
                if key != self._next_key:
                    self.writer_seq = None
                self.piece_count += 1
                self._extend([entry])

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
            self._bytes -= sum(self._entries.popleft().size for _ in range(count))
            if self.writer_seq:
                self.writer_seq += count

    def split_first(self, piece: NewMessage, message_bytes_max: int | None) -> None:
        parts = [self._entry_of(part) for part in split(piece, message_bytes_max)]
        with self._lock:
            rest, self._entries, self._bytes = list(self._entries)[1:], deque(), 0
            self._extend(parts + rest)

    def copy(self) -> "Backlog":
        """For another writer. This one must be closed."""
        copy = Backlog(self._codec, append=False)
        with self._lock:
            copy.writer_seq = self.writer_seq
            copy._extend(list(self._entries))
        copy.is_closed, copy.error = True, self.error
        return copy

    @property
    def _next_key(self) -> str:
        return f"{self._prefix}-{self.piece_count + 1}"

    def _extend(self, entries: list[Entry]) -> None:
        self._entries += entries
        self._bytes += sum(entry.size for entry in entries)

    def _add_final(self, key: str, error: Exception | None) -> None:
        final = NewMessage(None, key=key, end=True)
        if error is not None:
            cause = (str(for_readers(error)) or type(error).__name__)[:CAUSE_CHARS_MAX]
            final = replace(final, value=cause.encode(errors="replace").decode(), headers={"repl.end": "failed"})
        self._extend([self._entry_of(final)])
        self.error, self.is_closed = error, True

    def _entry_of(self, message: NewMessage) -> Entry:
        line = line_of(self._codec, message)
        return Entry(line, len(line.json))
