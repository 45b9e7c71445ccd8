"""What is published, and what a subscription yields."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any, Literal, TypeAlias


@dataclass(frozen=True, slots=True)
class NewMessage:
    """A value, with what is sent along with it."""

    value: object
    """JSON's own types, a UUID, date, time, `Decimal`, enum, dataclass or pydantic model, or what `encoder` takes."""
    _: KW_ONLY
    key: str | None = None
    """The idempotency key: a message is stored once under a key, however often it is sent. Default: random."""
    type: str | None = None
    """The event name that an `EventSource` sees."""
    headers: Mapping[str, str] | None = None
    end: bool = False
    """Whether this is the last message of the topic. The broker refuses later ones (`topic-ended`)."""


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """Confirms that a message is on the disks of a majority of nodes."""

    id: str
    seq: int
    repeated: bool
    """Whether an earlier attempt with the same idempotency key had already stored it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A stored message."""

    id: str
    topic: str
    seq: int
    """Its number within the topic, from 1."""
    value: Any
    type: str | None
    headers: Mapping[str, str]
    created_at: datetime
    """By the leader's clock."""
    end: bool
    """Whether it is the last message of its topic."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """Messages after the cursor `requested` are gone."""

    id: str
    requested: str
    first_available: str
    reason: Literal["retention", "overrun", "recreated", "epoch"]
    topics: tuple[str, ...]
    """The topics affected; empty if it could be any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Deleted:
    """A topic was deleted. If it is created again, its `seq` restarts at 1."""

    id: str
    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """A topic has had its last message."""

    id: str
    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """All kept messages have arrived, and what follows is live. Comes once on each connection."""

    id: str


Event: TypeAlias = Message | Gap | Deleted | Ended | Ready
"""The `id` of every event is a cursor: a subscription can start `after` it, on any node."""
