"""Policies: the settings that new topics get."""

import re
from collections.abc import Callable, Mapping
from typing import Literal, Required, TypedDict, cast

from ._options import check_options
from ._patience import Patience
from ._request import no_content, request, segment
from ._session import Session


class Retention(TypedDict, total=False):
    """How much a topic keeps. The limit that is reached first applies."""

    max_messages: int
    max_bytes: int
    max_age_seconds: int


class PolicySettings(TypedDict, total=False):
    """The settings that new topics get. Omitted settings use the nodes' defaults."""

    retention: Retention
    auto_create: bool
    """Whether publishing to a topic that doesn't exist creates the topic."""
    presence: bool
    presence_log: str | None
    """The name of a topic in which the broker records who joins and leaves the policy's topics."""
    expire_after_seconds: int | None
    """A topic is deleted after this long without a publish."""
    end_after_seconds: int | None
    """A topic is ended after this long without a publish."""
    end_permission: Literal["publish", "manage"]


class Policy(PolicySettings, total=False):
    """The settings that new topics get if their names match `pattern`."""

    pattern: Required[str]
    """If several patterns match a topic, the most specific one applies."""
    declared: Literal[True]
    """Present if the policy is declared in the nodes' settings, so that requests can't change it."""
    warning: str
    """A warning that the settings may not work as intended. Usually absent."""


async def set_policy(session: Session, pattern: str, settings: PolicySettings, patience: float) -> Policy:
    check_options("set_policy", settings, PolicySettings.__annotations__)
    if isinstance(retention := settings.get("retention"), Mapping):
        check_options("`retention`", retention, Retention.__annotations__)

    body = _renamed(settings, _camel_case)
    return await request(session, "PUT", f"/policies/{segment(pattern)}", Patience(patience), _policy, body=body)


async def list_policies(session: Session, patience: float) -> list[Policy]:
    return await request(
        session, "GET", "/policies", Patience(patience), lambda body: [*map(_policy, body["policies"])]
    )


async def delete_policy(session: Session, pattern: str, patience: float) -> None:
    path = f"/policies/{segment(pattern)}"
    await request(session, "DELETE", path, Patience(patience), no_content, ignore="policy-not-found")


def _policy(members: Mapping[str, object]) -> Policy:
    if "pattern" not in members:
        raise ValueError("this is no policy")
    return cast(Policy, _renamed(members, _snake_case))


def _renamed(value: object, rename: Callable[[str], str]) -> object:
    if not isinstance(value, Mapping):
        return value
    return {rename(name): _renamed(member, rename) for name, member in value.items()}


def _camel_case(name: str) -> str:
    return re.sub("_([a-z])", lambda letter: letter[1].upper(), name)


def _snake_case(name: str) -> str:
    return re.sub("([A-Z])", r"_\1", name).lower()
