"""The messages of a pipe that are not acknowledged yet.

A *piece* is one chunk of the source. Its idempotency key is derived from its number, so if two writers publish the same
answer, the broker rejects the one whose piece differs from the stored one. Keys expire, so requests also number their
messages in `writerSeq`, which the topic remembers. The TypeScript client and `repl pub --sse` use the same numbering.
"""

import secrets
import threading
from collections import deque
from dataclasses import replace
from itertools import islice, takewhile
from typing import NamedTuple

from ._errors import ReplError
from ._json import Codec
from ._messages import NewMessage
from ._parts import split, text_of
from ._publish import BATCH_BYTES_MAX, BATCH_LINES_MAX, Line, line_of
from ._sdk import failure_reported_by

# The highest `--message-bytes-max` that a node can have.
LINE_BYTES_MAX = 1024 * 1024

# The maximum length of the error text in a topic's final message.
CAUSE_CHARS_MAX = 1_000

# What readers get in place of an exception's text. A node uses the same words.
WRITER_FAILED = "The writer has failed."


class Entry(NamedTuple):
    line: Line
    size: int
    piece: NewMessage | None = None
    """The original message, kept for splitting if it is too large. `None` if already split, or the final message."""


class Backlog:
    """A thread-safe queue. The reader of the source adds pieces, and the writer removes those that are stored."""

    def __init__(self, codec: Codec, *, append: bool) -> None:
        self._codec = codec
        self._prefix = secrets.token_urlsafe(16) if append else "piece"
        # The lock is reentrant, since the garbage collector may run an abandoned pipe's cleanup, which calls `close`,
        # in a thread that already holds the lock.
        self._lock = threading.RLock()
        self._entries: deque[Entry] = deque()
        self._bytes = 0
        self.piece_count = 0
        self.writer_seq = None if append else 1
        """The `writerSeq` of the first queued message, or `None` if this pipe doesn't number its messages."""
        self.is_closed = False
        """Whether the final message was added."""
        self.error: Exception | None = None
        """The failure that the final message reports."""

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def is_full(self) -> bool:
        return len(self._entries) >= 2 * BATCH_LINES_MAX or self._bytes >= 2 * BATCH_BYTES_MAX

    def add(self, piece: object) -> None:
        next_key = self._next_key
        if isinstance(piece, NewMessage):
            key = next_key if piece.key is None else piece.key
            message = replace(piece, value=self._codec.plain(piece.value), key=key)
        else:
            key = next_key
            message = NewMessage(self._codec.plain(piece), key=key)
        line = line_of(self._codec, message)
        entry = Entry(line, len(line.json), message)

        if entry.size - len(b"\n") > LINE_BYTES_MAX:
            # If the piece is too large even to be split, fail before any of it is sent.
            text_of(message)
            # No node accepts this line, so send a placeholder that is just over the highest limit instead. The node's
            # rejection states its actual limit, which the writer needs to split the piece into parts.
            entry = entry._replace(line=line_of(self._codec, NewMessage("x" * LINE_BYTES_MAX, key=key)))

        with self._lock:
            if not self.is_closed:
                # An application that passes its own idempotency keys may resume in the middle of an answer. A
                # `writerSeq` that counts from 1 would then be wrong, so none is sent.
                if key != next_key:
                    self.writer_seq = None
                self.piece_count += 1
                self._entries.append(entry)
                self._bytes += entry.size

    def close(self, error: Exception | None) -> None:
        """Adds the message that ends the topic, unless the backlog is already closed."""
        with self._lock:
            if not self.is_closed:
                self._add_final(self._next_key, error)

    def abandon(self, error: Exception, *, keeps_sent: bool) -> None:
        """Replaces the queued messages with a final message that reports the error.

        The final message needs an unused idempotency key, so it takes the key of the first message that is dropped.
        With `keeps_sent`, messages that were already sent are not dropped, since the broker may have stored their keys.
        If a final message is among the kept messages, the backlog stays unchanged.
        """
        with self._lock:
            kept = list(takewhile(lambda entry: entry.line.sent, self._entries)) if keeps_sent else []
            if self.is_closed and kept and len(kept) == len(self):
                return

            key = self._entries[len(kept)].line.key if len(kept) < len(self) else self._next_key
            self._replace_entries(kept)
            self._add_final(key, error)

    def first(self) -> list[Entry]:
        """The oldest entries, up to the number that one batch may have."""
        with self._lock:
            return list(islice(self._entries, BATCH_LINES_MAX))

    def remove_first(self, count: int) -> None:
        with self._lock:
            for _ in range(count):
                self._bytes -= self._entries.popleft().size
            if self.writer_seq:
                self.writer_seq += count

    def split_first(self, piece: NewMessage, message_bytes_max: int | None) -> None:
        parts = [self._entry_of(part) for part in split(piece, message_bytes_max)]
        with self._lock:
            self._replace_entries(parts + list(self._entries)[1:])

    def copy(self) -> Backlog:
        """Copies a closed backlog, so that a new writer can publish the rest after the pipe was interrupted."""
        copy = Backlog(self._codec, append=False)
        with self._lock:
            copy.writer_seq = self.writer_seq
            copy._extend(list(self._entries))

        copy.is_closed = True
        copy.error = self.error
        return copy

    @property
    def _next_key(self) -> str:
        return f"{self._prefix}-{self.piece_count + 1}"

    def _replace_entries(self, entries: list[Entry]) -> None:
        self._entries = deque()
        self._bytes = 0
        self._extend(entries)

    def _extend(self, entries: list[Entry]) -> None:
        self._entries += entries
        self._bytes += sum(entry.size for entry in entries)

    def _add_final(self, key: str, error: Exception | None) -> None:
        final = NewMessage(None, key=key, end=True)
        if error is not None:
            final = replace(final, value=_cause_of(error), headers={"repl.end": "failed"})

        self._extend([self._entry_of(final)])
        self.error = error
        self.is_closed = True

    def _entry_of(self, message: NewMessage) -> Entry:
        line = line_of(self._codec, message)
        return Entry(line, len(line.json))


def _cause_of(error: Exception) -> str:
    """What readers are told of an error. The text of an exception may hold secrets, so it is never passed on."""
    reported = error if isinstance(error, ReplError) else failure_reported_by(error)
    if not reported or reported.code != "source-failed" or reported.__cause__:
        return WRITER_FAILED
    return str(reported)[:CAUSE_CHARS_MAX].encode(errors="replace").decode()
