"""Sends one request, and reads its response up to a size limit."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import httpx

from ._body import Body
from ._connections import Use
from ._errors import broker_refusal, failure_of, not_a_broker
from ._io import IO
from ._patience import Patience

# How much of an error response is read. The broker's errors are smaller, but a proxy's error page may be endless.
PROBLEM_BYTES_MAX = 256 * 1024

# How much of a successful response is read. The broker's largest response is smaller.
SUCCESS_BYTES_MAX = 64 * 1024 * 1024

# The longest URL that the broker and httpx accept.
URL_BYTES_MAX = 64 * 1024

# A shorter token is not redacted from errors: it is no real secret, and could match an ordinary word.
SECRET_CHARS_MIN = 16


type Reader[T] = Callable[[Any], T]
"""Converts the JSON of a successful response. It raises if the JSON lacks the fields that the broker sends."""


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    path: str
    query: Mapping[str, str | Sequence[str]] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    content: bytes = b""
    is_batch: bool = False
    """Whether the client has combined separate calls in this request, and may therefore split it."""

    @property
    def target(self) -> str:
        """The path with the query."""
        return f"{self.path}?{httpx.QueryParams(self.query)}"

    @property
    def kind(self) -> str:
        return "stream" if self.method == "GET" and self.path.endswith("/sse") else self.method

    @property
    def name(self) -> str:
        """Identifies the request across retries. It ignores a stream's cursor and the body of a publish."""
        return f"{self.method} {self.path} {self.query.get('topic')} {self.query.get('match')}"


@dataclass(frozen=True, slots=True)
class Exchange:
    """One attempt at one node. Its methods raise an `UnavailableError` for an error or an unexpected response."""

    io: IO
    url: str
    token: str
    patience: Patience
    timeout: httpx.Timeout

    async def fetch[T](self, request: Request, read: Reader[T]) -> T:
        """Sends a request, and converts its JSON response with `read`. For a 204, `read` gets `None`."""
        response = await self._send(request, "request")
        text = await self._read_object(response, SUCCESS_BYTES_MAX)
        try:
            return read(None if response.status_code == 204 else {**json.loads(text)})
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            raise not_a_broker(response) from error

    async def open_stream(self, request: Request) -> httpx.Response:
        """Returns a stream of events, which the caller reads and closes."""
        response = await self._send(request, "stream")
        if not response.headers.get("Content-Type", "").startswith("text/event-stream"):
            await self.io.close(response)
            raise not_a_broker(response)
        return response

    async def _send(self, request: Request, use: Use) -> httpx.Response:
        body = Body(request.content, self.patience) if request.content else None
        headers = {**request.headers, "Authorization": f"Bearer {self.token}"} if self.token else request.headers
        options = {"params": request.query or None, "headers": headers, "timeout": self.timeout}
        try:
            response = await self.io.send(request.method, self.url + request.path, body, use, **options)
        except httpx.InvalidURL:
            if len(self.url + request.target) <= URL_BYTES_MAX:
                raise
            detail = "A URL is limited to 64 KiB. To follow more topics than fit, use a pattern, or several streams."
            raise broker_refusal(414, "url-too-long", detail) from None

        if response.is_success:
            return response
        text = (await self._read_object(response, PROBLEM_BYTES_MAX)).decode(errors="replace")
        raise failure_of(response, without_token(text, self.token))

    async def _read_object(self, response: httpx.Response, bytes_max: int) -> bytearray:
        """Reads and closes a response. Returns no bytes if the body exceeds `bytes_max` or doesn't begin with `{`."""
        body = bytearray()
        has_begun = False
        try:
            async for chunk in self.io.chunks(response):
                if self.patience.left <= 0:
                    raise TimeoutError
                if len(body) + len(chunk) > bytes_max:
                    return bytearray()

                if not has_begun and (start := chunk.lstrip()):
                    if not start.startswith(b"{"):
                        return bytearray()
                    has_begun = True
                body += chunk
        finally:
            await self.io.close(response)
        return body


def without_token(text: str, token: str) -> str:
    """Redacts the token from an error text, in case a proxy has echoed the request."""
    return text.replace(token, "***") if len(token) >= SECRET_CHARS_MIN else text
