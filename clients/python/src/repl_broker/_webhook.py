"""Types for the JSON body of a webhook request."""

from typing import Any, Literal, NotRequired, TypedDict


class WebhookMessage(TypedDict):
    """A message in a webhook's request. It has the fields of `Message`, under their JSON names."""

    id: str
    topic: str
    seq: int
    value: Any
    headers: dict[str, str]
    createdAt: str
    type: NotRequired[str]
    end: NotRequired[Literal[True]]


class WebhookGap(TypedDict):
    """Reports that a webhook missed messages, as `Gap` does for a subscription."""

    requested: str
    firstAvailable: str
    reason: Literal["retention", "overrun", "epoch", "recreated", "skipped"]
    """One of the reasons that a `Gap` can have, or `skipped` if an operator has skipped a message."""
    topics: list[str]
    truncated: NotRequired[Literal[True]]
    """If present, topics that aren't listed in `topics` may be affected too."""


class WebhookBody(TypedDict):
    """The body of a webhook's request, once a Standard Webhooks library has verified its signature."""

    messages: list[WebhookMessage]
    """Up to 100 messages, in order. A message may be delivered again, with the same `id`."""
    gap: NotRequired[WebhookGap]
    """Present only if earlier messages were lost."""
