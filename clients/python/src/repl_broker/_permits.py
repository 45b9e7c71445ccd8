"""Keeps a burst of publishes from opening a connection for each topic when they can't be combined."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Self

from ._io import IO
from ._patience import Patience
from ._pools import IDLE_CONNECTIONS_MAX

# With more requests at a time, the pool would close each connection after one request.
REQUESTS_MAX = IDLE_CONNECTIONS_MAX

# A request returns its permit after this many seconds, so that slow topics or a distant node don't stall the burst.
HOLD_MAX = 0.25


class Permits:
    """Limits the concurrent requests of one burst. No other call waits for these permits."""

    def __init__(self, io: IO) -> None:
        self._io = io
        self._loop = io.loop
        self._semaphore = asyncio.Semaphore(REQUESTS_MAX)

    @classmethod
    def of_group(cls, io: IO, size: int) -> Self | None:
        """Returns `None` if a group needs no limit: it is small, or the application's threads limit it."""
        return cls(io) if io.is_async and size > REQUESTS_MAX else None

    @asynccontextmanager
    async def hold(self, patience: Patience) -> AsyncIterator[None]:
        """Holds a permit during the `with` block. The block runs without one once half of the retry timeout is over."""
        is_held = False

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._semaphore.release()

        # A call from another event loop may have taken over a queue, and is no part of the burst.
        if self._io.loop is self._loop:
            with suppress(TimeoutError):
                is_held = await self._io.within(patience.left / 2, self._semaphore.acquire())

        timer = asyncio.get_running_loop().call_later(HOLD_MAX, release)
        try:
            yield
        finally:
            timer.cancel()
            release()
