"""Compares what two tokens allow, so that a new token needn't download the latest values again."""

import base64
import json
from collections.abc import Sequence
from typing import Any


def have_same_grants(one: str, other: str, names: Sequence[str]) -> bool:
    """Whether two tokens are known to allow reading the same topics among these topics and patterns.

    That takes the same `sub`, and a `repl` claim in both: without it, the node derives the grants from other claims, or
    asks the application.
    """
    claims = _claims_of(one)
    other_claims = _claims_of(other)
    user = claims.get("sub")
    if user is None or user != other_claims.get("sub"):
        return False

    grants = _grants_for(claims, names)
    return grants is not None and grants == _grants_for(other_claims, names)


def _claims_of(token: str) -> dict[str, Any]:
    """The claims of a JWT, unverified; none for any other token."""
    try:
        _, payload, _ = token.split(".")
        claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    except ValueError:
        return {}
    return claims if isinstance(claims, dict) else {}


def _grants_for(claims: dict[str, Any], names: Sequence[str]) -> set[str] | None:
    """The `subscribe` patterns that overlap any of the names, or `None` without a valid `repl` claim."""
    rights = claims.get("repl")
    if not isinstance(rights, dict):
        return None

    subscribe = rights.get("subscribe") or []
    grants = subscribe if isinstance(subscribe, list) else [subscribe]
    if not all(isinstance(grant, str) for grant in grants):
        return None
    return {grant for grant in grants if any(_overlaps(grant, name) for name in names)}


def _overlaps(grant: str, name: str) -> bool:
    """Whether a topic may match both. `{sub}` counts as a wildcard, since the node may take the user from another claim."""
    granted = grant.split(":")
    selected = name.split(":")

    for level, wanted in zip(granted, selected, strict=False):
        if "**" in (level, wanted):
            return True

        is_wildcard = "*" in (level, wanted) or "{sub}" in level
        if not is_wildcard and level != wanted:
            return False
    return len(granted) == len(selected)
