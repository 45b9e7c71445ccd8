"""What is published, and what a subscription yields."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class NewMessage:
    """A message to publish: a value, with the options that `Client.publish` describes.

    The value may contain JSON types, UUIDs, dates, times, durations, decimals, enums, dataclasses, pydantic models, and
    any type that the client's `encoder` converts.
    """

    value: object
    """Any value that the client can convert to JSON."""
    _: KW_ONLY
    key: str | None = None
    """The idempotency key: a message that is sent repeatedly with the same key is stored once. Default: random."""
    type: str | None = None
    """The event name that an `EventSource` sees."""
    headers: Mapping[str, str] | None = None
    end: bool = False
    """Whether this is the topic's final message. The broker rejects later messages (`topic-ended`)."""


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """Confirms that a message is on the disks of a majority of nodes."""

    id: str
    seq: int
    repeated: bool
    """Whether an earlier attempt with the same idempotency key had already stored the message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """A stored message."""

    id: str
    topic: str
    seq: int
    """The message's sequence number within the topic, starting at 1."""
    value: Any
    type: str | None
    headers: Mapping[str, str]
    created_at: datetime
    """When the message was created, according to the leader's clock."""
    end: bool
    """Whether this is the final message, which ends its topic."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """Reports that the subscription missed messages after the cursor `requested`, which are no longer available."""

    id: str
    requested: str
    first_available: str
    reason: Literal["retention", "overrun", "recreated", "epoch"]
    topics: tuple[str, ...]
    """The topics affected, at most 100. The tuple is empty if any topic may be affected."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Deleted:
    """A topic was deleted. If it is created again, its `seq` restarts at 1."""

    id: str
    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ended:
    """A topic has ended: its final message has been published."""

    id: str
    topic: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The subscription has caught up, and later messages are live. This event is repeated after each reconnection."""

    id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Reset:
    """Only with `latest`: all topics are sent again. At the next `Ready`, drop those that haven't been."""

    id: str


Event = Message | Gap | Deleted | Ended | Ready
"""A subscription can start `after` the `id` of any event, on any node. An id from `latest` needs `latest` again."""
