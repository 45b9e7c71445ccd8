"""Turns a topic into an HTTP response with Server-Sent Events, for an application's route to return."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass

from ._errors import RefusedError, ReplError
from ._format import INTERRUPTED, Format
from ._io import as_async
from ._json import compact
from ._relay import Relay, problem
from ._session import Session, log

# The headers that a node sends. They keep nginx and compression middleware from buffering the response.
HEADERS = {"Content-Type": "text/event-stream", "Cache-Control": "no-store, no-transform", "X-Accel-Buffering": "no"}


@dataclass(frozen=True, slots=True)
class Response[Body]:
    """The result of `Client.response`: the arguments for a web framework's streaming response."""

    body: Body
    """A generator of bytes. Closing or cancelling it frees its connection to the broker."""
    status: int
    headers: dict[str, str]


async def respond(session: Session, topic: str, after: str | None, patience: float) -> Response[AsyncGenerator[bytes]]:
    """Waits until the stream is open, since the status depends on that."""
    format = Format(is_resumed=bool(after))
    texts = Relay(session, topic, after, patience, format).texts()
    try:
        first = await anext(texts)
    except ReplError as error:
        status, document = _problem_of(error, topic)
        return Response(as_async([compact(document).encode()]), status, {"Content-Type": "application/problem+json"})
    return Response(_body(topic, first, texts, format), 200, dict(HEADERS))


async def _body(topic: str, first: str, texts: AsyncGenerator[str], format: Format) -> AsyncGenerator[bytes]:
    async with aclosing(texts):
        yield first.encode()
        try:
            async for text in texts:
                yield text.encode()
        except ReplError as error:
            _, document = _problem_of(error, topic)
            yield format.error(document).encode()


def _problem_of(error: ReplError, topic: str) -> tuple[int, dict[str, object]]:
    """The status and the problem document (RFC 9457) for an error. SDKs show the document's `message`."""
    if not isinstance(error, RefusedError):
        # The error's own text is not for readers: it may have a node's address, or what the `token` function raised.
        log.warning("the response of %r was interrupted: %s", topic, error)
        detail = "The broker can't be reached."
        error = problem(503, INTERRUPTED, "The stream was interrupted", reason=error.code, detail=detail)
    return error.status or 503, {**error.problem, "message": error.detail}
