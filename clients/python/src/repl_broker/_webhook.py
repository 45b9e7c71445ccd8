"""The types of what a library of Standard Webhooks returns. Their keys are those of the JSON."""

from typing import Any, Literal, NotRequired, TypedDict


class WebhookMessage(TypedDict):
    """As `Message`."""

    id: str
    topic: str
    seq: int
    value: Any
    headers: dict[str, str]
    createdAt: str
    type: NotRequired[str]
    end: NotRequired[Literal[True]]


class WebhookGap(TypedDict):
    """As `Gap`."""

    requested: str
    firstAvailable: str
    reason: Literal["retention", "overrun", "epoch", "recreated", "skipped"]
    """`skipped`: an operator has passed over a message."""
    topics: list[str]
    truncated: NotRequired[Literal[True]]
    """Topics that aren't listed may be affected too."""


class WebhookBody(TypedDict):
    messages: list[WebhookMessage]
    """Up to 100, in order. They may come again, with the same `id`."""
    gap: NotRequired[WebhookGap]
    """Only if messages before these are lost."""
