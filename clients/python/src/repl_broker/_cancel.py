"""Cancels an httpx operation without leaking its connection.

httpcore protects its cleanup with AnyIO's shields, which `Task.cancel` ignores. After an interrupted cleanup, the pool
counts the connection as busy forever. So each operation runs in its own task, and is cancelled through an AnyIO scope.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import anyio


class Step:
    """One httpx operation: sending a request, or reading a chunk of its response."""

    def __init__(self) -> None:
        self._cancel_scope = anyio.CancelScope()
        self._shield_scope = anyio.CancelScope()
        self._connection: Any = None

    async def run[T](self, work: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[None]] | None = None) -> T:
        """Runs `work`. If it succeeds although the caller was cancelled, `undo` releases its result."""
        task = start_task(lambda: self._run(work))
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            self._cancel_scope.cancel()
            await wait_despite_cancellation(task)
            if not task.cancelled() and not task.exception() and undo:
                for result in task.result():
                    await undo(result)
            raise
        return task.result()[0]

    async def trace(self, event: str, info: Mapping[str, Any]) -> None:
        """httpcore's `trace` callback. Keeps a cancellation from leaking a connection that is being set up.

        httpcore doesn't close a connection if it is cancelled right after connecting or after the TLS handshake, so the
        cancellation is deferred until the next trace event.
        """
        self._shield_scope.shield = event.endswith(
            ("connect_tcp.complete", "unix_socket.complete", "start_tls.complete")
        )
        if self._shield_scope.shield:
            self._connection = info["return_value"]
        elif event.endswith("start_tls.failed") and self._connection:
            with anyio.CancelScope(shield=True):
                await self._connection.aclose()

    async def _run[T](self, work: Callable[[], Awaitable[T]]) -> list[T]:
        """Returns a list that holds the result, or an empty list if the scope was cancelled."""
        with self._cancel_scope, self._shield_scope:
            return [await work()]
        return []


def start_task[T](work: Callable[[], Awaitable[T]]) -> asyncio.Task[T]:
    """Like `create_task`, but doesn't warn "coroutine was never awaited" if the loop is closed before the task runs."""

    async def run() -> T:
        await asyncio.sleep(0)
        return await work()

    # Python warns only about a coroutine that hasn't started, so advance this one to its `sleep`.
    coroutine = run()
    coroutine.send(None)
    return asyncio.create_task(coroutine)


async def wait_despite_cancellation(task: asyncio.Future[Any]) -> asyncio.CancelledError | None:
    """Waits for a task even if the caller is cancelled meanwhile, and returns the caller's cancellation, if any."""
    cancellation = None
    # AnyIO, and thus Starlette, cancels a task again at each of its awaits.
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    return cancellation
