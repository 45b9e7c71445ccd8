"""The retry policy: what follows a failed attempt. It is the table in docs/reference/protocol.md, and does no I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from ._errors import UnavailableError, is_from_broker, is_quota, is_temporary

# Every proxy accepts a request of this size. A 413 or 414 for a smaller one is treated like any other rejection.
REQUEST_BYTES_SAFE = 1_024

# A request fails after a proxy or firewall has rejected it this many times. A rejection counts only if a *probe*, a
# harmless request to the same address, then reaches the broker.
REJECTIONS_MAX = 3

# How many probes must reach the broker before the last rejection fails the request. One is not enough, since a load
# balancer may alternate between a working and a broken proxy.
FINAL_PROBES = 2


@dataclass(frozen=True, slots=True)
class Decision:
    action: Literal["retry", "renew", "probe", "split", "fail"]
    """What to do next.

    `retry` repeats the request after a backoff, and `renew` repeats it at once with a new token. `probe` checks whether
    another request reaches the broker. `split` sends a batch in smaller requests. `fail` gives up.
    """
    failover: bool = False
    """Whether to mark the address as failed, so that the retry and the client's other requests prefer another one."""
    new_token: bool = False
    wait: float = 0
    """The minimum delay before the request is sent to the same address again, in seconds."""


def decide(
    failure: UnavailableError,
    *,
    is_batch: bool,
    request_bytes: int,
    has_met_broker: bool,
    can_renew: bool,
    probes: Sequence[bool],
    rejections: int,
    backoff_max: float,
) -> Decision:
    """Decides what follows a failed attempt.

    Args:
        is_batch: Whether the client has formed the request from separate calls.
        can_renew: Whether the request may fetch a new token now.
        probes: For each probe since the failure, whether it has reached the broker.
        rejections: How many earlier rejections of this request a probe has confirmed.
        backoff_max: Caps a proxy's `Retry-After`, in seconds. A proxy may ask for an hour's wait after a brief outage.
    """
    status = failure.status
    is_broker_error = is_from_broker(failure.problem)
    wait = failure.retry_after if is_broker_error or status is None else min(failure.retry_after, backoff_max)
    new_token = can_renew and is_about_token(failure)
    split_or_fail = Decision("split" if is_batch else "fail")
    renew_or_fail = Decision("renew", new_token=True) if new_token else Decision("fail")

    if is_broker_error and is_quota(failure.code):
        return Decision("fail")
    if status is None or status < 400 or is_temporary(status):
        # Keep using the node after a rate limit (429), a failure of the `token` function (`no-way`), or the end of a
        # stream (`ended`). None of these shows that the node would fail other requests.
        is_node_at_fault = status != 429 and failure.code not in ("no-way", "ended")
        return Decision("retry", failover=is_node_at_fault, wait=wait)
    if is_broker_error:
        is_about_message = status == 413 or "line" in failure.problem
        return split_or_fail if is_about_message and not new_token else renew_or_fail

    # An intermediary has rejected the request.
    if status in (413, 414) and request_bytes > REQUEST_BYTES_SAFE:
        return split_or_fail

    # If no request has ever reached the broker, the address or the credentials are probably wrong.
    is_probe_blocked = bool(probes) and not probes[0]
    if not has_met_broker and (status == 401 or is_probe_blocked):
        return renew_or_fail

    if not probes:
        return Decision("probe")
    if status != 401 and all(probes):
        if is_batch:
            return Decision("split")
        if rejections + 1 >= REJECTIONS_MAX:
            return Decision("probe" if len(probes) < FINAL_PROBES else "fail")
    return Decision("retry", failover=not all(probes), new_token=new_token, wait=wait)


def is_about_token(failure: UnavailableError) -> bool:
    """Whether another token might help. The broker answers `topic-not-found` if a token has no access to the topic."""
    return failure.status in (401, 403) or failure.code == "topic-not-found"


def is_expiry(failure: UnavailableError) -> bool:
    """Whether the broker may have rejected the token as expired.

    A node of 0.10.0 names no reason, so each of its rejections may be an expiry. A wrong yes delays a subscription's
    error by `EXPIRY_GRACE`, whereas a wrong no ends a subscription that could have gone on. Checking the token's `exp`
    claim instead would depend on this machine's clock, which may be wrong.
    """
    return failure.code == "invalid-token" and failure.problem.get("reason") in ("expired", None)
