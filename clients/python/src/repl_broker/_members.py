"""Presence: the members of a topic, and whether a user is online."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._errors import RefusedError
from ._patience import Patience
from ._request import request, segment
from ._session import Session
from ._topic_name import Id, id_text

# The largest page that the broker gives.
PAGE_MEMBERS_MAX = 1_000


@dataclass(frozen=True, slots=True)
class Member:
    """A user who is subscribed to a topic, on any node and in any number of tabs."""

    id: str
    since: datetime
    data: Any
    """The `repl.data` claim of the user's token, or `None` if the token has no such claim."""


async def get_members(session: Session, topic: str, patience: float) -> list[Member]:
    members: list[Member] = []
    path = f"/topics/{segment(topic)}/presence"
    query = {"limit": str(PAGE_MEMBERS_MAX)}
    total_patience = Patience(patience)

    while True:
        try:
            page, after = await request(session, "GET", path, total_patience, _page, query=query)
        except RefusedError as error:
            # If a topic with presence doesn't exist yet and has no readers, the broker answers 404 with a count of 0.
            if error.problem.get("count") == 0:
                return []
            raise

        members += page
        if not after:
            return members
        query["after"] = after


async def is_online(session: Session, user: Id, patience: float) -> bool:
    path = f"/users/{segment(id_text(user))}/presence"
    return await request(session, "GET", path, Patience(patience), lambda body: bool(body["online"]))


def _page(body: dict[str, Any]) -> tuple[list[Member], str | None]:
    members = [Member(each["id"], datetime.fromisoformat(each["since"]), each.get("data")) for each in body["members"]]
    return members, body.get("next")
