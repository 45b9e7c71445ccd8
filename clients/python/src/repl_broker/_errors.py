"""The client's error classes, and the conversion of HTTP responses into them."""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from typing import Any

import httpx

# The 4xx statuses that are temporary: Request Timeout, Too Early and Too Many Requests.
RETRYABLE_STATUSES = {408, 425, 429}

# The prefix of the `type` field in the broker's problem documents.
PROBLEM_TYPE = "urn:repl:problem:"


@dataclass(eq=False)
class ReplError(Exception):
    """The base class of this package's errors. Use `code` to tell errors apart."""

    code: str
    """The broker's error code if it sent one, otherwise a code of the client. Codes are stable across versions."""
    detail: str
    status: int | None = None
    """The status of the response, if there was one."""
    problem: Mapping[str, Any] = field(default_factory=dict)
    """The response's problem document (RFC 9457)."""

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class RefusedError(ReplError):
    """The broker, or a proxy in front of it, rejected the request. Retrying the same request won't help."""


@dataclass(eq=False)
class UnavailableError(ReplError):
    """A temporary failure. If a publish raises this error, the message may still have been stored."""

    retry_after: float = 0
    """The seconds to wait before retrying, or 0: what a node or proxy asked for, or the `token` function's backoff."""


def failure_of(response: httpx.Response, body: str) -> UnavailableError:
    """Converts an error response into an `UnavailableError`. The retry policy decides later whether it is final."""
    status = response.status_code
    problem = _problem(body)
    code = _code(status, problem)

    if is_from_broker(problem):
        detail = str(problem.get("detail", response.reason_phrase))
    else:
        detail = not_a_broker(response).detail
        if not is_temporary(status):
            code = "not-a-broker"
    return UnavailableError(code, detail, status, problem, _retry_after(response))


def refusal_of(failure: UnavailableError) -> RefusedError:
    """Converts a failure into the error that the application gets when a retry can't help."""
    return RefusedError(_code(failure.status, failure.problem), failure.detail, failure.status, failure.problem)


def broker_refusal(status: int, code: str, detail: str, **members: object) -> RefusedError:
    """Imitates the broker's error for a request that the client doesn't send, because every node would reject it."""
    problem = {"type": PROBLEM_TYPE + code, "status": status, "code": code, "detail": detail, **members}
    return RefusedError(code, detail, status, problem)


def closed() -> ReplError:
    return ReplError("closed", "the client is closed")


def not_a_broker(response: httpx.Response) -> UnavailableError:
    """The error for a response from something other than a broker. It omits the body, which may echo the token."""
    status = response.status_code
    return UnavailableError("not-a-broker", f"{host_of(response.url)}: status {status}, not from a broker", status)


def is_temporary(status: int) -> bool:
    return status >= 500 or status in RETRYABLE_STATUSES


def is_quota(code: str) -> bool:
    """Whether a code of the broker means that something is full, and stays so until somebody frees it."""
    return code.endswith("-full") and code != "tickets-full"


def is_from_broker(problem: Mapping[str, Any]) -> bool:
    return str(problem.get("type")).startswith(PROBLEM_TYPE)


def host_of(url: httpx.URL | str) -> str:
    """The host and port of a URL, without its credentials."""
    return httpx.URL(url).netloc.decode()


def _code(status: int | None, problem: Mapping[str, Any]) -> str:
    return str(problem.get("code", f"status-{status}"))


def _problem(body: str) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(problem := json.loads(body), dict):
            return problem
    return {}


def _retry_after(response: httpx.Response) -> float:
    """The delay in `Retry-After`, which may be seconds or a date. Returns 0 if the header is missing or invalid."""
    value = response.headers.get("Retry-After", "")
    try:
        return float(value) if value.isdecimal() else max(0, parsedate_to_datetime(value).timestamp() - time.time())
    except ValueError, OverflowError:
        return 0
