"""Remembers the newest delivered message, so that a subscription that starts now doesn't repeat earlier ones."""

from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from ._messages import Message
from ._start import is_at_or_before


class Position(NamedTuple):
    """A message's place in the cluster's order."""

    id: str
    created_at: datetime

    def covers(self, other: Position) -> bool:
        # Compare the timestamps too, since a node whose disk was rolled back reuses old cursors for new messages.
        return is_at_or_before(other.id, self.id) and other.created_at <= self.created_at


class Delivered:
    """The positions of the newest delivered messages.

    Usually there is only one. An older position is kept too if the newest one doesn't cover it, as when a restore has
    changed the epoch, or a disk rollback has made a node of 0.10.0 reuse cursors.

    It needs no lock: a position is removed only after one that covers it has been added.
    """

    def __init__(self, positions: Iterable[Position] = ()) -> None:
        self._positions = set(positions)

    def copy(self) -> Delivered:
        return Delivered(self._positions)

    def covers(self, message: Message) -> bool:
        """Whether this message or a later one was delivered."""
        return any(each.covers(Position(message.id, message.created_at)) for each in self._positions.copy())

    def add(self, message: Message) -> None:
        if self.covers(message):
            return

        newest = Position(message.id, message.created_at)
        self._positions.add(newest)
        for other in self._positions.copy():
            if other != newest and newest.covers(other):
                self._positions.discard(other)
