"""Reads the source of a `pipe` call. For an unsupported source, the error says what to pass instead."""

from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from inspect import isawaitable
from typing import Protocol, runtime_checkable

from . import _sdk
from ._answer import EventStream, refused_by_provider, source_failed
from ._backlog import Backlog
from ._errors import ReplError
from ._io import IO, as_async, as_blocking
from ._json import is_model, iterates_over_fields

# How often the reader checks whether a full backlog has room again, in seconds.
WAIT_INTERVAL = 0.03

NOT_STREAMING = (
    "the source is no stream: pass the result of `create(…, stream=True)` or `generate_content_stream(…)`, "
    "a response, or an iterable"
)
IS_READ = "the stream was already read or closed: pipe a new result of `create(…, stream=True)`"
IS_BYTES = "the source yields bytes: pass the response itself, not `iter_bytes()`, or pass `sse=True`"
NOT_ENCODED = "with `sse=True`, the source must yield strings or bytes"
IS_ASYNC = "the source is async: use `AsyncClient.pipe`"
IS_BLOCKING = "the source is blocking: use `Client.pipe`, or `AsyncOpenAI`, `AsyncAnthropic` or `httpx.AsyncClient`"


@runtime_checkable
class Response(Protocol):
    """A streaming response of httpx, or of a fork of it that an SDK uses."""

    status_code: int
    headers: Mapping[str, str]
    stream: object
    is_closed: bool
    is_stream_consumed: bool

    def read(self) -> bytes: ...

    def iter_bytes(self) -> Iterator[bytes]: ...

    def aiter_bytes(self) -> AsyncIterator[bytes]: ...

    def close(self) -> None: ...

    async def aclose(self) -> None: ...


async def read_into(backlog: Backlog, source: object, io: IO, *, sse: bool = False) -> None:
    """Reads a source while the backlog is open, and then closes the source. Raises if the source is truncated."""
    async with AsyncExitStack() as stack:
        await Reader(backlog, io, stack).read(source, sse=sse)


class Reader:
    """Copies the pieces of one source to the backlog. Whatever the reader opens is closed when `stack` exits."""

    def __init__(self, backlog: Backlog, io: IO, stack: AsyncExitStack) -> None:
        self._backlog = backlog
        self._io = io
        self._stack = stack

    async def read(self, source: object, *, sse: bool) -> None:
        source = await self._enter_if_needed(await self._await_if_needed(source))
        if iterates_over_fields(source) or (is_model(source) and _sdk.is_from_sdk(source)):
            raise TypeError(NOT_STREAMING)

        response = source if isinstance(source, Response) else _sdk.response_of(source)
        if isinstance(response, Response):
            await self._read_response(response, source)
        elif sse:
            await self._read_encoded(source)
        else:
            await self._read_values(source)

    async def _read_response(self, response: Response, source: object) -> None:
        events = EventStream()
        chunks = self._close_on_exit(self._tee_to_backlog(self._chunks_of(response), events))
        if source is not response and response.headers.get("Content-Type", "").startswith("application/json"):
            raise TypeError(NOT_STREAMING)

        values = self._values_of(source) if isinstance(source, Iterable | AsyncIterable) else None
        try:
            if values:
                # The SDK must read the stream, so that its helper can still return the final message. But it drops
                # events such as `ping` and `[DONE]`, so we intercept the bytes that it reads, and publish those.
                vars(response).update(iter_bytes=lambda: as_blocking(chunks), aiter_bytes=lambda: chunks)
                await _drain(values)
            if events.is_empty:
                await _drain(chunks)
        except ReplError:
            raise
        except Exception as error:
            raise source_failed(f"the response can't be read: {error!r}") from error

        events.check_whole()

    async def _tee_to_backlog(self, chunks: AsyncIterator[bytes], events: EventStream) -> AsyncGenerator[bytes]:
        async for chunk in chunks:
            await self._add(events.feed(chunk))
            yield chunk
            if self._backlog.is_closed:
                return

    async def _read_encoded(self, source: object) -> None:
        events = EventStream()
        async for chunk in self._values_of(source):
            if not isinstance(chunk, str | bytes):
                raise TypeError(NOT_ENCODED)
            await self._add(events.feed(chunk.encode() if isinstance(chunk, str) else chunk))
            if self._backlog.is_closed:
                return
        events.check_whole()

    async def _read_values(self, source: object) -> None:
        events = _sdk.Events(source)
        async for value in self._values_of(source):
            if isinstance(value, bytes):
                raise TypeError(IS_BYTES)
            if _is_stream(value):
                await read_into(self._backlog, value, self._io)
            else:
                await self._add(events.take(value))
            if self._backlog.is_closed:
                return
        events.check_whole()

    async def _add(self, pieces: Iterable[object]) -> None:
        for piece in pieces:
            self._backlog.add(piece)
            while self._backlog.is_full and not self._backlog.is_closed:
                await self._io.sleep(WAIT_INTERVAL)

    async def _await_if_needed(self, source: object) -> object:
        if not isawaitable(source) or isinstance(source, AsyncIterable):
            return source
        if self._io.is_async:
            return await source
        if isinstance(source, Coroutine):
            source.close()
        raise TypeError(IS_ASYNC)

    async def _enter_if_needed(self, source: object) -> object:
        if isinstance(source, Iterable | AsyncIterable):
            return source
        if self._io.is_async and isinstance(source, AbstractAsyncContextManager):
            return await self._stack.enter_async_context(source)
        if not self._io.is_async and isinstance(source, AbstractContextManager):
            return self._stack.enter_context(source)
        if isinstance(source, AbstractContextManager | AbstractAsyncContextManager):
            raise self._wrong_client()
        return source

    def _chunks_of(self, response: Response) -> AsyncIterator[bytes]:
        is_async = self._io.is_async and isinstance(response.stream, AsyncIterable)
        is_blocking = isinstance(response.stream, Iterable)
        if is_async:
            self._stack.push_async_callback(response.aclose)
        elif is_blocking:
            self._stack.callback(response.close)

        if not 200 <= response.status_code < 300:
            raise refused_by_provider(response.status_code)
        if response.is_closed or response.is_stream_consumed:
            try:
                # If the application has called `read()`, httpx still has the whole body.
                return self._close_on_exit(as_async([response.read()]))
            except RuntimeError:
                raise source_failed(IS_READ) from None

        if is_async:
            return self._close_on_exit(response.aiter_bytes())
        if is_blocking and not self._io.is_async:
            return self._close_on_exit(as_async(response.iter_bytes()))
        raise self._wrong_client()

    def _values_of(self, source: object) -> AsyncIterator[object]:
        if self._io.is_async and isinstance(source, AsyncIterable):
            self._stack.push_async_callback(_close, source)
            return self._close_on_exit(aiter(source))
        if isinstance(source, Iterable):
            return self._close_on_exit(as_async(source))
        raise TypeError(IS_ASYNC if isinstance(source, AsyncIterable) else NOT_STREAMING)

    def _close_on_exit[T: AsyncIterator[object]](self, iterator: T) -> T:
        if isinstance(iterator, AsyncGenerator):
            self._stack.push_async_callback(iterator.aclose)
        return iterator

    def _wrong_client(self) -> TypeError:
        return TypeError(IS_BLOCKING if self._io.is_async else IS_ASYNC)


def _is_stream(value: object) -> bool:
    """Whether a source's value is a nested stream. Anthropic's tool runner, for example, yields one for each reply."""
    if type(value) in (str, dict):
        return False
    if _sdk.is_from_sdk(value):
        return isinstance(value, Iterator | AsyncIterable | AbstractContextManager | AbstractAsyncContextManager)
    return isinstance(value, Generator | AsyncIterable) or hasattr(value, "aiter_bytes")


async def _drain(items: AsyncIterator[object]) -> None:
    async for _ in items:
        pass


async def _close(source: object) -> None:
    if (close := getattr(source, "close", None)) and isawaitable(closed := close()):
        await closed
