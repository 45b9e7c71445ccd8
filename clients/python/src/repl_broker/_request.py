"""A request with JSON that is safe to repeat at any node."""

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from ._errors import RefusedError, UnavailableError
from ._json import compact
from ._patience import Patience
from ._session import Attempts, Session


async def request(
    session: Session,
    method: str,
    path: str,
    patience: Patience,
    *,
    query: Mapping[str, str] | None = None,
    body: object = None,
    ignore: str | None = None,
) -> dict[str, Any]:
    """Returns the body of the response. It is empty if there is none, or for a refusal with the code `ignore`."""
    content = b"" if body is None else compact(body).encode()
    headers = {"Content-Type": "application/json"} if content else {}
    attempts = Attempts(session)
    try:
        while True:
            await attempts.wait(patience)
            with attempts:
                return _parsed(await attempts.request(method, path, query or {}, headers, content, patience))
    except RefusedError as error:
        if error.code != ignore:
            raise
        return {}


def segment(text: str) -> str:
    """A text as one segment of a path, even if it is `..`."""
    return quote(text, safe=":").replace(".", "%2E")


def _parsed(body: bytes) -> dict[str, Any]:
    try:
        return dict(json.loads(body or b"{}"))
    except (ValueError, TypeError) as error:
        raise UnavailableError("not-a-broker", "the response is no JSON object") from error
