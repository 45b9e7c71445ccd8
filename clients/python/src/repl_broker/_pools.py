"""Which httpx client may be used here: a connection belongs to the process, and to the event loop, that opened it."""

import asyncio
import os
from collections.abc import AsyncGenerator, Callable
from typing import NamedTuple

import httpx

from ._connections import Connections, shut_down
from ._errors import closed
from ._fork import FIRST_ERA, Era, renew_pools

# Each subscription holds a connection. With a limit, enough of them would starve all publishes.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=20)

# Requests for this machine, with their token, never go to the proxy that the environment names.
DIRECT = {"all://localhost": None, "all://127.0.0.1": None, "all://[::1]": None}


class ProcessPools:
    def __init__(self, http: httpx.Client | Callable[[], httpx.Client] | None, *, close_http: bool) -> None:
        self._source = http or (lambda: httpx.Client(limits=LIMITS, mounts=DIRECT))
        self._is_shared = not close_http and not callable(self._source)
        self._http = self._source() if callable(self._source) else self._source
        # The application may have made `http` long before this client.
        self._era = Era.now() if callable(self._source) else FIRST_ERA
        self._is_used = False
        self.connections = Connections(is_shared=self._is_shared)

    def get(self) -> httpx.Client:
        if self._http.is_closed:
            raise closed()
        if (era := Era.now()) != self._era:
            http = self._source() if callable(self._source) else self._source
            # A transport of the application's own may have connections that only it knows.
            if not renew_pools(http) and http is self._source and self._is_used and era.process != self._era.process:
                raise RuntimeError("`http` has the connections of the parent process: pass a function that makes one")
            self._http, self._era = http, era
            self.connections = Connections(is_shared=self._is_shared)
        self._is_used = True
        return self.connections.isolate(self._http)

    def close(self) -> None:
        # A forked process shares its parent's sockets, and must not shut them down.
        if self._era.process == os.getpid():
            streams = self.connections.detach(self._http, id(self)) if self._is_shared else self.connections.streams()
            for stream in streams:
                shut_down(stream.get_extra_info("socket"))
                stream.close()
        if not self._is_shared:
            self._http.close()


class LoopPool(NamedTuple):
    http: httpx.AsyncClient
    connections: Connections
    keeper: AsyncGenerator[None, None]
    """A loop has no callback for its end. But it closes its generators then, and also those that are dropped."""


class LoopPools:
    """It needs no lock: an open loop's entry is added by that loop's thread alone."""

    def __init__(self, http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None, *, close_http: bool) -> None:
        self._source = http or _default_source()
        self._is_shared = not close_http and not callable(self._source)
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}
        self._is_closed = False
        self._process = os.getpid()
        # Closing these, as dropping them does, would disturb the loops of the parent process.
        self._inherited: list[LoopPool] = []

    async def get(self) -> httpx.AsyncClient:
        if self._is_closed:
            raise closed()
        self._leave_parent()
        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None:
            http = self._for_new_loop()
            connections = Connections(is_shared=self._is_shared)
            pool = self._pools[loop] = LoopPool(http, connections, self._keep(loop, http, connections))
            await anext(pool.keeper)
        if pool.http.is_closed:
            raise closed()
        return pool.connections.isolate(pool.http)

    def track(self, response: httpx.Response) -> None:
        """Notes that the connection of this response belongs to the running loop."""
        if pool := self._pools.get(asyncio.get_running_loop()):
            pool.connections.track(response)

    async def close(self) -> None:
        self._is_closed = True
        self._leave_parent()
        pool = self._pools.get(asyncio.get_running_loop())
        self._pools.clear()
        if pool:
            await pool.keeper.aclose()
        if not self._is_shared and not callable(self._source):
            await self._source.aclose()

    def _leave_parent(self) -> None:
        if self._process != os.getpid():
            self._process = os.getpid()
            if callable(self._source) or renew_pools(self._source):
                self._inherited += self._pools.values()
                self._pools = {}

    def _for_new_loop(self) -> httpx.AsyncClient:
        if not callable(self._source):
            if any(pool.connections.streams() for pool in self._pools.copy().values()):
                raise RuntimeError("`http` has the connections of another event loop: pass a function that makes one")
            return self._source
        # If a loop was closed without its generators, only the garbage collector can close its connections.
        for loop in self._pools.copy():
            if loop.is_closed():
                self._pools.pop(loop, None)
        return self._source()

    async def _keep(
        self, loop: asyncio.AbstractEventLoop, http: httpx.AsyncClient, connections: Connections
    ) -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            # The application's own `http` stays open for the next loop.
            for resource in [http] if callable(self._source) else connections.detach(http, id(self)):
                await resource.aclose()
            self._pools.pop(loop, None)


def _default_source() -> Callable[[], httpx.AsyncClient]:
    # Loading the certificates takes much longer than a publish, and a loop may last for only one.
    context = httpx.create_ssl_context()
    return lambda: httpx.AsyncClient(limits=LIMITS, mounts=DIRECT, verify=context)
