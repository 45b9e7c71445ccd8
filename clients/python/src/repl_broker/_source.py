"""Opens what is given to `pipe` and reads its pieces, or says what to pass instead."""

from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Coroutine, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from inspect import isawaitable
from typing import Protocol, TypeVar, runtime_checkable

from . import _sdk
from ._answer import pieces_of_stream, refused_by_provider
from ._io import as_async
from ._json import is_model, iterates_over_fields

NOT_STREAMING = "the source is no stream: pass the result of `create(…, stream=True)`, a response, or an iterable"
IS_BYTES = "the source yields bytes: pass the response itself, not `iter_bytes()`"
IS_ASYNC = "the source is async: use `AsyncClient.pipe`"
IS_BLOCKING = "the source is blocking: use `Client.pipe`, or `AsyncOpenAI`, `AsyncAnthropic` or `httpx.AsyncClient`"

T = TypeVar("T")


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


class Opener:
    """What it opens is closed with `stack`."""

    def __init__(self, stack: AsyncExitStack, is_async: bool) -> None:
        self._stack = stack
        self._is_async = is_async

    async def pieces_of(self, source: object) -> AsyncIterator[object]:
        source = await self._entered(await self._awaited(source))
        if iterates_over_fields(source) or (is_model(source) and _sdk.is_of_sdk(source)):
            raise TypeError(NOT_STREAMING)
        if isinstance(source, Response):
            return self._closing(pieces_of_stream(self._chunks_of(source)))
        if isinstance(response := _sdk.response_of(source), Response):
            chunks = self._chunks_of(response)
            if response.headers.get("Content-Type", "").startswith("application/json"):
                raise TypeError(NOT_STREAMING)
            return self._closing(pieces_of_stream(chunks))
        values = self._values_of(source)
        if stream := _sdk.stream_of_text(source):
            self._stack.push_async_callback(_close, stream)
            return self._closing(_sdk.pieces_of_text(values, stream))
        return self._closing(_pieces_of_values(values))

    async def _awaited(self, source: object) -> object:
        if not isawaitable(source) or isinstance(source, AsyncIterable):
            return source
        if self._is_async:
            return await source
        if isinstance(source, Coroutine):
            source.close()
        raise TypeError(IS_ASYNC)

    async def _entered(self, source: object) -> object:
        if isinstance(source, Iterable | AsyncIterable):
            return source
        if self._is_async and isinstance(source, AbstractAsyncContextManager):
            return await self._stack.enter_async_context(source)
        if not self._is_async and isinstance(source, AbstractContextManager):
            return self._stack.enter_context(source)
        if isinstance(source, AbstractContextManager | AbstractAsyncContextManager):
            raise self._wrong_client()
        return source

    def _chunks_of(self, response: Response) -> AsyncIterator[bytes]:
        is_async = self._is_async and isinstance(response.stream, AsyncIterable)
        is_blocking = isinstance(response.stream, Iterable)
        if is_async:
            self._stack.push_async_callback(response.aclose)
        elif is_blocking:
            self._stack.callback(response.close)
        if not 200 <= response.status_code < 300:
            raise refused_by_provider(response.status_code)
        if response.is_closed or response.is_stream_consumed:
            try:
                # httpx keeps a body that was read at once.
                return self._closing(as_async([response.read()]))
            except RuntimeError:
                raise _sdk.already_read() from None
        if is_async:
            return self._closing(response.aiter_bytes())
        if is_blocking and not self._is_async:
            return self._closing(as_async(response.iter_bytes()))
        raise self._wrong_client()

    def _values_of(self, source: object) -> AsyncIterator[object]:
        if self._is_async and isinstance(source, AsyncIterable):
            self._stack.push_async_callback(_close, source)
            return self._closing(aiter(source))
        if isinstance(source, Iterable):
            return self._closing(as_async(source))
        raise TypeError(IS_ASYNC if isinstance(source, AsyncIterable) else NOT_STREAMING)

    def _closing(self, iterator: AsyncIterator[T]) -> AsyncIterator[T]:
        if isinstance(iterator, AsyncGenerator):
            self._stack.push_async_callback(iterator.aclose)
        return iterator

    def _wrong_client(self) -> TypeError:
        return TypeError(IS_BLOCKING if self._is_async else IS_ASYNC)


async def _pieces_of_values(values: AsyncIterator[object]) -> AsyncGenerator[object, None]:
    events = _sdk.Events()
    async for value in values:
        if isinstance(value, bytes):
            raise TypeError(IS_BYTES)
        for piece in events.take(value):
            yield piece
    events.check_whole()


async def _close(source: object) -> None:
    if (close := getattr(source, "close", None)) and isawaitable(closed := close()):
        await closed
