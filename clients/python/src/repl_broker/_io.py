"""The operations that differ between blocking code and asyncio: network I/O, waiting and background work.

The client's logic is written once, as coroutines that wait for nothing but an `IO`. With `AsyncIO` they are ordinary
coroutines. With `BlockingIO` they block where they would suspend, so `run` completes them without an event loop.
"""

import asyncio
import contextvars
import logging
import math
import threading
import time
import traceback
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from typing import Any, Protocol, cast

import httpx

from ._body import Body
from ._cancel import Step, start_task, wait_despite_cancellation
from ._closing import Closing
from ._connections import Use, shut_down
from ._httpcore import SENDER, reset_http2_stream
from ._pools import LoopPools, ProcessPools

# How often a thread that waits to retry checks whether the client is closed, in seconds.
CLOSE_CHECK_INTERVAL = 0.05


type Work = Callable[[], Coroutine[object, None, None]]
type Undo[T] = Callable[[T], Awaitable[None]]


class Signal(Protocol):
    """An event on which the thread or task that created it can wait. Any thread may set it."""

    @property
    def is_orphaned(self) -> bool:
        """Whether the waiter will never run again, because its event loop is closed."""

    def set(self) -> None: ...

    async def wait(self, seconds: float) -> None:
        """Waits until the signal is set or the time has passed, and then clears the signal."""


class Background(Protocol):
    async def join(self, seconds: float | None = None) -> None:
        """Waits until the work is done or the time has passed. A timeout doesn't stop the work."""

    async def cancel(self) -> None:
        """Cancels the work if it runs in an asyncio task. A thread can't be cancelled, and keeps running."""


class IO(Protocol):
    closing: Closing

    @property
    def is_async(self) -> bool: ...

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop that is running this code, if the client uses one."""

    async def send(self, method: str, url: str, body: Body | None, use: Use, **options: object) -> httpx.Response:
        """Sends a request, and waits for the headers. It follows no redirect, which could turn a POST into a GET."""

    def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        """Yields the body of a response. Raises the error `closed` as soon as the client is closed."""

    async def close(self, response: httpx.Response) -> None: ...

    def avoid_old_connections(self, url: str) -> None:
        """Keeps later requests off the HTTP/2 connections to a node, after an attempt there has run out of time."""

    async def sleep(self, seconds: float) -> None: ...

    async def pause(self, seconds: float) -> None:
        """Like `sleep`, but raises a `ReplError` with the code `closed` as soon as the client is closed."""

    def signal(self) -> Signal: ...

    def start(self, work: Work) -> Background: ...

    async def within[T](self, seconds: float, work: Awaitable[T], undo: Undo[T] | None = None) -> T:
        """Awaits `work`. Raises `TimeoutError` after `seconds`, or the error `closed` as soon as the client is closed.

        httpx can limit each step of a request, but not the total time. If `work` still succeeds after the caller has
        stopped waiting, `undo` is called to release its result.
        """

    async def finish(self, work: Work) -> None:
        """Completes `work`, and defers the caller's cancellation until then. `work` must be safe to restart."""


class AsyncIO:
    is_async = True

    def __init__(
        self, http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None, *, needs_tls: bool = True
    ) -> None:
        self.pools = LoopPools(http, needs_tls=needs_tls)
        self.closing = Closing()

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        return _running_loop()

    async def send(self, method: str, url: str, body: Body | None, use: Use, **options: object) -> httpx.Response:
        http = await self.pools.get(use)
        step = Step()
        request = _request(http, method, url, body, extensions={"trace": step.trace, SENDER: id(self.pools)}, **options)

        response = await step.run(lambda: http.send(request, stream=True, follow_redirects=False), self.close)
        self.pools.track(response)
        return response

    async def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        chunks = response.aiter_bytes()
        while True:
            chunk = await self.within(math.inf, Step().run(lambda: anext(chunks, None)))
            if chunk is None:
                return
            yield chunk

    async def close(self, response: httpx.Response) -> None:
        reset_http2_stream(response)
        if not response.is_closed:
            await self.finish(response.aclose)

    def avoid_old_connections(self, url: str) -> None:
        self.pools.retire_connections(url)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def pause(self, seconds: float) -> None:
        await self.within(math.inf, asyncio.sleep(seconds))

    def signal(self) -> Signal:
        return AsyncSignal()

    def start(self, work: Work) -> Background:
        return BackgroundTask(work)

    async def within[T](self, seconds: float, work: Awaitable[T], undo: Undo[T] | None = None) -> T:
        loop = asyncio.get_running_loop()
        timeout = asyncio.timeout(None if seconds == math.inf else seconds)

        def expire() -> None:
            # `reschedule` raises a `RuntimeError` if the work has already finished or timed out.
            with suppress(RuntimeError):
                timeout.reschedule(0)

        with self.closing.wakes(lambda: _call_soon(loop, expire)):
            async with timeout:
                return await work

    async def finish(self, work: Work) -> None:
        cancellation = None
        while True:
            task = start_task(work)
            cancellation = await wait_despite_cancellation(task) or cancellation
            # At shutdown, `asyncio.run` cancels all tasks, including `task`. The loop keeps running until the caller's
            # task has finished, so cancelled work can be started again.
            if not task.cancelled():
                break

        task.result()
        if cancellation:
            raise cancellation


class AsyncSignal:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    @property
    def is_orphaned(self) -> bool:
        return self._loop.is_closed()

    def set(self) -> None:
        if _running_loop() is self._loop:
            self._wake()
        else:
            _call_soon(self._loop, self._wake)

    async def wait(self, seconds: float) -> None:
        if not self._is_set:
            self._waiter = self._loop.create_future()
            timer = self._loop.call_later(seconds, self._wake)
            try:
                await self._waiter
            finally:
                timer.cancel()
        self._is_set = False

    def _wake(self) -> None:
        self._is_set = True
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)


class BackgroundTask:
    def __init__(self, work: Work) -> None:
        self._task = start_task(work)

    async def join(self, seconds: float | None = None) -> None:
        await asyncio.wait([self._task], timeout=seconds)

    async def cancel(self) -> None:
        # Cancel repeatedly, since a library may swallow a cancellation that coincides with one of its own.
        while self._task.cancel():
            await self.join(0.1)


class BlockingIO:
    is_async = False
    loop = None

    def __init__(self, http: httpx.Client | Callable[[], httpx.Client] | None, *, needs_tls: bool = True) -> None:
        self.pools = ProcessPools(http, needs_tls=needs_tls)
        self.closing = Closing()

    @property
    def http(self) -> httpx.Client:
        return self.pools.get("request")

    async def send(self, method: str, url: str, body: Body | None, use: Use, **options: object) -> httpx.Response:
        def trace(event: str, info: dict[str, Any]) -> None:
            """Lets `Client.close` shut down a new connection, which isn't tracked until its first response arrives."""
            if event.endswith("connect_tcp.complete") and (original := info["return_value"].get_extra_info("socket")):
                # Keep a duplicate of the socket, because the TLS handshake makes the original object unusable. If the
                # process is out of file descriptors, fall back to the original.
                try:
                    connection = until_response.enter_context(original.dup())
                except OSError:
                    connection = original
                until_response.enter_context(self.closing.wakes(lambda: shut_down(connection)))

        self.closing.check()
        http = self.pools.get(use)
        request = _request(http, method, url, body, extensions={"trace": trace, SENDER: id(self.pools)}, **options)

        with ExitStack() as until_response:
            response = http.send(request, stream=True, follow_redirects=False)
            self.pools.connections.track(response)
        return response

    async def chunks(self, response: httpx.Response) -> AsyncIterator[bytes]:
        chunks = response.iter_bytes()
        while True:
            with self.closing.wakes(lambda: _shut_down(response)):
                chunk = next(chunks, None)
            self.closing.check()
            if chunk is None:
                return
            yield chunk

    async def close(self, response: httpx.Response) -> None:
        reset_http2_stream(response)
        response.close()

    def avoid_old_connections(self, url: str) -> None:
        # A thread can't be cancelled, so httpcore sees the timeout too, and drops the connection.
        pass

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    async def pause(self, seconds: float) -> None:
        # An application's tests may patch `time.sleep` or freeze the clocks, so this uses no event and reads no clock.
        while seconds > 0:
            self.closing.check()
            await self.sleep(min(seconds, CLOSE_CHECK_INTERVAL))
            seconds -= CLOSE_CHECK_INTERVAL

    def signal(self) -> Signal:
        return BlockingSignal()

    def start(self, work: Work) -> Background:
        return BackgroundThread(work)

    async def within[T](self, seconds: float, work: Awaitable[T], undo: Undo[T] | None = None) -> T:
        # The work normally runs in a helper thread, so that this thread can stop waiting at the timeout. It runs
        # directly if there is no timeout, if Python is exiting and can't start threads, or if a helper would deadlock.
        is_unlimited = seconds > threading.TIMEOUT_MAX
        is_exiting = not threading.main_thread().is_alive()
        if is_unlimited or is_exiting or _is_in_logging_handler():
            return await work

        result: Future[T] = Future()

        async def complete() -> None:
            try:
                result.set_result(await work)
            except BaseException as error:  # noqa: BLE001 (`result` raises it)
                result.set_exception(error)

        def abandon(_: object) -> None:
            if undo and not result.exception():
                run(undo(result.result()))

        is_over = threading.Event()
        result.add_done_callback(lambda _: is_over.set())
        try:
            with self.closing.wakes(is_over.set):
                self.start(complete)
                is_over.wait(seconds)
                return result.result(0)
        except BaseException:
            result.add_done_callback(abandon)
            raise

    async def finish(self, work: Work) -> None:
        await work()


class BlockingSignal:
    is_orphaned = False

    def __init__(self) -> None:
        # The signal is set while the lock is free. An `Event` would take several times as long.
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        with suppress(RuntimeError):
            self._lock.release()

    async def wait(self, seconds: float) -> None:
        self._lock.acquire(timeout=max(seconds, 0))


class BackgroundThread:
    def __init__(self, work: Work) -> None:
        self._thread = threading.Thread(target=contextvars.copy_context().run, args=(run, work()), daemon=True)
        self._thread.start()

    async def join(self, seconds: float | None = None) -> None:
        self._thread.join(seconds)

    async def cancel(self) -> None:
        pass


def run[T](work: Awaitable[T]) -> T:
    """Completes a coroutine that never suspends."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return cast(T, done.value)
    raise RuntimeError("a blocking client can't wait for asyncio: use AsyncClient")


def as_blocking[T](items: AsyncGenerator[T]) -> Generator[T]:
    """Iterates over a generator that never suspends."""
    try:
        while True:
            yield run(anext(items))
    except StopAsyncIteration:
        return
    finally:
        run(items.aclose())


async def as_async[T](items: Iterable[T]) -> AsyncGenerator[T]:
    """Wraps a blocking iterable in an async generator, which closes the iterable when it ends."""
    try:
        for item in items:
            yield item
    finally:
        if close := getattr(items, "close", None):
            close()


def _request(
    http: httpx.Client | httpx.AsyncClient, method: str, url: str, body: Body | None, **options: object
) -> httpx.Request:
    request = http.build_request(method, url, content=body.content if body else None, **cast(Any, options))
    # The request is built from plain bytes, so that it has a `Content-Length`, and httpx's event hooks can read its
    # `content`. Only then is its stream replaced with `body`, which uploads the same bytes in chunks.
    request.stream = body or request.stream
    return request


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    """Schedules a callback from any thread. Does nothing if the loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def _shut_down(response: httpx.Response) -> None:
    # The connection of a closed response is back in its pool, where another request may have taken it.
    if not response.is_closed and (stream := response.extensions.get("network_stream")):
        shut_down(stream.get_extra_info("socket"))


def _is_in_logging_handler() -> bool:
    """Whether this thread holds a logging handler's lock. A helper thread would deadlock on it when httpx logs."""
    return any(frame.f_code is logging.Handler.handle.__code__ for frame, _ in traceback.walk_stack(None))
