"""Sends idempotent JSON requests, with retries and failover."""

from collections.abc import Mapping
from urllib.parse import quote

from ._errors import RefusedError
from ._exchange import Reader, Request
from ._json import compact
from ._patience import Patience
from ._session import Attempts, Session


async def request[T](
    session: Session,
    method: str,
    path: str,
    patience: Patience,
    read: Reader[T],
    *,
    query: Mapping[str, str] | None = None,
    body: object = None,
    ignore: str | None = None,
) -> T:
    """Sends a request with retries, and converts its response with `read`. The error code `ignore` counts as a 204."""
    content = b"" if body is None else compact(body).encode()
    headers = {"Content-Type": "application/json"} if content else {}

    attempts = Attempts(session)
    try:
        while True:
            await attempts.wait(patience)
            async with attempts:
                return await attempts.request(Request(method, path, query or {}, headers, content), patience, read)
    except RefusedError as error:
        if error.code != ignore:
            raise
        return read(None)


def no_content(body: object) -> None:
    if body is not None:
        raise ValueError("the broker answers with 204")


def segment(text: str) -> str:
    """Percent-encodes a text as one path segment. Dots are encoded too, so that `..` stays in the URL."""
    return quote(text, safe=":").replace(".", "%2E")
