"""Revokes tokens, and lifts revocations."""

from ._patience import Patience
from ._request import no_content, request
from ._session import Session
from ._topic_name import Id, id_text


async def revoke(session: Session, patience: float, **target: Id | None) -> None:
    await request(session, "POST", "/revocations", Patience(patience), no_content, body=_fields(target))


async def lift(session: Session, patience: float, **target: Id | None) -> None:
    query = _fields(target)
    await request(
        session, "DELETE", "/revocations", Patience(patience), no_content, query=query, ignore="revocation-not-found"
    )


def _fields(target: dict[str, Id | None]) -> dict[str, str]:
    """The arguments that are set, as strings. The broker checks that exactly one of them is."""
    return {name: id_text(id) for name, id in target.items() if id is not None}
