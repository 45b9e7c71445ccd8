"""Provides the httpx client for the current process and event loop, since connections can't be shared between them."""

import asyncio
import functools
import os
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import NamedTuple

import httpx

from ._connections import Connections, Use, shut_down
from ._errors import closed
from ._fork import RUNTIME_AT_IMPORT, Runtime, renew_pools
from ._httpcore import retire_http2_connections

# For each request, httpcore's pool takes a time that grows with the square of its idle connections.
IDLE_CONNECTIONS_MAX = 32

# Each subscription holds a connection. With a limit, enough of them would starve all publishes.
LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=IDLE_CONNECTIONS_MAX)

# Requests to localhost bypass the proxy in `http_proxy` and similar variables, which would see their tokens.
DIRECT = {"all://localhost": None, "all://127.0.0.1": None, "all://[::1]": None}


class ProcessPools:
    """The httpx client of a blocking client. It gets new connection pools after a fork or gevent's patch."""

    def __init__(self, http: httpx.Client | Callable[[], httpx.Client] | None, *, needs_tls: bool) -> None:
        self._source = http or _default_source(httpx.Client, needs_tls=needs_tls)
        self._is_default = not http
        self._is_borrowed = not callable(self._source)
        self._http = _checked(self._source() if callable(self._source) else self._source)
        # An httpx client that the application passes in may date from before a fork or gevent's monkey-patching. Assume
        # that it is as old as this package's import, so that `get` renews its pools if either has happened since.
        self._runtime = Runtime.now() if callable(self._source) else RUNTIME_AT_IMPORT
        self._is_used = False
        self.connections = Connections(is_borrowed=self._is_borrowed, is_default=self._is_default)

    def get(self, use: Use) -> httpx.Client:
        if self._http.is_closed:
            raise closed()

        runtime = Runtime.now()
        if runtime != self._runtime:
            self._renew(runtime)

        self._is_used = True
        return self.connections.isolate(self._http, use)

    def close(self) -> None:
        # A forked process shares its parent's sockets, and must not shut them down.
        if self._runtime.process == os.getpid():
            streams = self.connections.detach(self._http, id(self)) if self._is_borrowed else self.connections.streams()
            for stream in streams:
                shut_down(stream.get_extra_info("socket"))
                stream.close()

        if not self._is_borrowed:
            self._http.close()

    def _renew(self, runtime: Runtime) -> None:
        http = self._source() if callable(self._source) else self._source
        has_new_pools = renew_pools(http)

        # A custom transport may hide its connections, which then can't be replaced.
        is_inherited = http is self._source and self._is_used and runtime.process != self._runtime.process
        if is_inherited and not has_new_pools:
            raise RuntimeError("`http` has the connections of the parent process: pass a function that makes one")

        self._http = http
        self._runtime = runtime
        self.connections = Connections(is_borrowed=self._is_borrowed, is_default=self._is_default)


class LoopPool(NamedTuple):
    http: httpx.AsyncClient
    connections: Connections
    finalizer: AsyncGenerator[None]
    """A suspended generator that closes the connections when it is closed itself.

    An event loop has no shutdown hook, but it closes async generators at shutdown and when they are garbage-collected.
    """


class LoopPools:
    """The httpx client of each event loop. It needs no lock, since only a loop's own thread adds its entry."""

    def __init__(self, http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None, *, needs_tls: bool) -> None:
        self._source = _checked(http) or _default_source(httpx.AsyncClient, needs_tls=needs_tls)
        self._is_default = not http
        self._is_borrowed = not callable(self._source)
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}
        self._is_closed = False
        self._process = os.getpid()
        # Keeps the parent's pools alive after a fork. Dropping them would close them, and disturb the parent's loops.
        self._inherited: list[LoopPool] = []

    async def get(self, use: Use) -> httpx.AsyncClient:
        if self._is_closed:
            raise closed()
        self._reset_after_fork()

        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None:
            http = self._for_new_loop()
            connections = Connections(is_borrowed=self._is_borrowed, is_default=self._is_default)
            pool = self._pools[loop] = LoopPool(http, connections, self._close_with_loop(loop, http, connections))
            await anext(pool.finalizer)

        if pool.http.is_closed:
            raise closed()
        return pool.connections.isolate(pool.http, use)

    def track(self, response: httpx.Response) -> None:
        """Notes that the connection of this response belongs to the running loop."""
        if pool := self._pools.get(asyncio.get_running_loop()):
            pool.connections.track(response)

    def retire_connections(self, url: str) -> None:
        """Retires the running loop's HTTP/2 connections to a node. Those of the application are in other pools."""
        if pool := self._pools.get(asyncio.get_running_loop()):
            retire_http2_connections(pool.connections.isolate(pool.http, "request"), url)

    async def close(self) -> None:
        self._is_closed = True
        self._reset_after_fork()

        pool = self._pools.get(asyncio.get_running_loop())
        self._pools.clear()
        if pool:
            await pool.finalizer.aclose()

    def _reset_after_fork(self) -> None:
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

        # If a loop was closed without `shutdown_asyncgens`, leave its connections to the garbage collector.
        for loop in self._pools.copy():
            if loop.is_closed():
                self._pools.pop(loop, None)
        return _checked(self._source())

    async def _close_with_loop(
        self, loop: asyncio.AbstractEventLoop, http: httpx.AsyncClient, connections: Connections
    ) -> AsyncGenerator[None]:
        try:
            yield
        finally:
            # The application's own `http` stays open for the next loop.
            resources = (
                connections.detach(http, id(self)) if self._is_borrowed else [http, *connections.private_pools()]
            )
            for resource in resources:
                await resource.aclose()
            self._pools.pop(loop, None)


def needs_tls(urls: Iterable[str]) -> bool:
    return not all(url.startswith("http://") for url in urls)


def _checked[T](http: T) -> T:
    """Rejects a client of httpx2, whose requests, timeouts and errors have other classes than those of httpx."""
    is_httpx2 = any(kind.__module__.partition(".")[0] == "httpx2" for kind in type(http).__mro__)
    # After `httpx2.alias_httpx()`, the two packages are the same.
    if is_httpx2 and not isinstance(http, httpx.Client | httpx.AsyncClient):
        raise TypeError("`http` must come from httpx, not from httpx2: both packages can be installed together")
    return http


def _default_source[T](kind: Callable[..., T], *, needs_tls: bool) -> Callable[[], T]:
    # Loading certificates is slow. So a client loads them once, however many event loops it serves, and only if it
    # needs them.
    context = httpx.create_ssl_context() if needs_tls else _context_without_certificates()
    return functools.partial(kind, limits=LIMITS, mounts=DIRECT, verify=context)


@functools.cache
def _context_without_certificates() -> ssl.SSLContext:
    """httpx needs a context even for `http://`. This one trusts no server."""
    return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
