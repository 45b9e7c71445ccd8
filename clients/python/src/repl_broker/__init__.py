"""Client of the repl message broker. It publishes exactly once, and resumes subscriptions on any node."""

from ._client import AsyncClient, Client
from ._errors import RefusedError, ReplError, UnavailableError
from ._members import Member
from ._messages import Acknowledgement, Deleted, Ended, Event, Gap, Message, NewMessage, Ready, Reset
from ._pipe import PipeResult
from ._policies import Policy, PolicySettings, Retention
from ._response import Response
from ._run import Run
from ._token import sign_token
from ._topic_name import topic_name
from ._webhook import WebhookBody, WebhookGap, WebhookMessage

__all__ = [
    "Acknowledgement",
    "AsyncClient",
    "Client",
    "Deleted",
    "Ended",
    "Event",
    "Gap",
    "Member",
    "Message",
    "NewMessage",
    "PipeResult",
    "Policy",
    "PolicySettings",
    "Ready",
    "RefusedError",
    "ReplError",
    "Reset",
    "Response",
    "Retention",
    "Run",
    "UnavailableError",
    "WebhookBody",
    "WebhookGap",
    "WebhookMessage",
    "sign_token",
    "topic_name",
]
