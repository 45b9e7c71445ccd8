"""One error for each reason to act, and which of them a response means."""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from typing import Any

import httpx

# Request timeout, too early, too many requests.
RETRYABLE_STATUSES = {408, 425, 429}

# Their status suggests a retry, but something has to be deleted first.
PERMANENT_CODES = {"topics-full", "policies-full", "revocations-full", "storage-full"}


@dataclass(eq=False)
class ReplError(Exception):
    """The base class of this package's errors."""

    code: str
    """Stable: the broker's problem code if it sent one, else one of the client's."""
    detail: str
    status: int | None = None
    """The status of the response, if there was one."""
    problem: Mapping[str, Any] = field(default_factory=dict)
    """The response's problem document (RFC 9457)."""

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class RefusedError(ReplError):
    """The broker refused the request, and would refuse it again unchanged."""


@dataclass(eq=False)
class UnavailableError(ReplError):
    """A temporary failure. A publish that ends with it may be stored."""

    retry_after: float = 0
    """How many seconds the node wants to be left alone."""


def error_of(response: httpx.Response) -> ReplError:
    """The error for a response that is not a success. Its body must have been read."""
    status, problem = response.status_code, _problem(response)
    code, detail = str(problem.get("code", f"status-{status}")), str(problem.get("detail", response.reason_phrase))
    if status < 400:
        return UnavailableError("not-a-broker", f"the response has the status {status}", status)
    if (status >= 500 or status in RETRYABLE_STATUSES) and code not in PERMANENT_CODES:
        return UnavailableError(code, detail, status, problem, _retry_after(response))
    return RefusedError(code, detail, status, problem)


def _problem(response: httpx.Response) -> dict[str, Any]:
    with suppress(ValueError):
        if isinstance(problem := response.json(), dict):
            return problem
    return {}


def _retry_after(response: httpx.Response) -> float:
    """The header holds seconds or a date."""
    value = response.headers.get("Retry-After", "")
    try:
        return float(value) if value.isdecimal() else max(0, parsedate_to_datetime(value).timestamp() - time.time())
    except ValueError:
        return 0
