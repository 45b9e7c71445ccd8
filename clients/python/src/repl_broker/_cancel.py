"""Cancels a step of httpx so that it leaves nothing open.

httpcore cleans up behind the shields of AnyIO, which `Task.cancel` ignores. Its pool then counts a connection as busy,
and never closes it. So each step runs in a task of its own, which only a scope of AnyIO cancels.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar

import anyio

T = TypeVar("T")


class Step:
    def __init__(self) -> None:
        self._outer, self._inner = anyio.CancelScope(), anyio.CancelScope()
        self._connection: Any = None

    async def run(self, work: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[None]] | None = None) -> T:
        """`undo` gets a result that comes although the caller was cancelled."""
        task = asyncio.create_task(self._run(work))
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            self._outer.cancel()
            await outlast(task)
            if not task.cancelled() and not task.exception() and undo:
                for result in task.result():
                    await undo(result)
            raise
        return task.result()[0]

    async def trace(self, event: str, info: Mapping[str, Any]) -> None:
        """The extension `trace` of httpcore. It covers the moments at which nothing there owns a new connection."""
        self._inner.shield = event.endswith(("connect_tcp.complete", "unix_socket.complete", "start_tls.complete"))
        if self._inner.shield:
            self._connection = info["return_value"]
        elif event.endswith("start_tls.failed") and self._connection:
            with anyio.CancelScope(shield=True):
                await self._connection.aclose()

    async def _run(self, work: Callable[[], Awaitable[T]]) -> list[T]:
        """The result, unless the scope was cancelled."""
        with self._outer, self._inner:
            return [await work()]
        return []


async def outlast(task: asyncio.Future[Any]) -> asyncio.CancelledError | None:
    """Waits for a task even if this one is cancelled meanwhile. Returns that cancellation."""
    cancellation = None
    # AnyIO, and thus Starlette, cancels a task again at each of its awaits.
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    return cancellation
