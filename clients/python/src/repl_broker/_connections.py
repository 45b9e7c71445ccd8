"""Tracks a client's connections, so that closing the client closes all of them, but none of the application's own."""

import socket
from contextlib import suppress
from typing import Any, Literal
from weakref import WeakValueDictionary

import httpx

from ._httpcore import Pool, empty_copy, find_pools, remove_connections, replace_pools, single_use_copy, uses_http2

type Use = Literal["request", "stream"]
"""What a connection is needed for: a request with a prompt response, or an event stream."""


class Connections:
    """Weak references to the network streams (sockets) that the client has used. Threads may share this object.

    Args:
        is_borrowed: Whether the application sends its own requests with the same httpx client.
        is_default: Whether the httpx client is this package's own, rather than from the option `http`.
    """

    def __init__(self, *, is_borrowed: bool, is_default: bool) -> None:
        self._is_borrowed = is_borrowed
        self._is_default = is_default
        self._streams = WeakValueDictionary[int, Any]()
        self._private_pools: dict[Pool, Pool] = {}
        """Maps a pool of the httpx client to the separate pool that `isolate` uses instead."""
        self._stream_pools = WeakValueDictionary[int, Pool]()
        """The pools of the open HTTP/2 event streams."""

    def isolate[Http: (httpx.Client, httpx.AsyncClient)](self, http: Http, use: Use) -> Http:
        """The httpx client for one request. It has the settings of `http`, but not the application's HTTP/2 pools.

        httpcore can't interrupt a read of one HTTP/2 stream, so aborting a request means closing its connection. On a
        borrowed connection, the application's requests would fail too. HTTP/1.1 pools can be borrowed, since their
        connections carry one request at a time.

        The default httpx client has separate pools for streams. httpcore counts busy connections against its limit for
        idle ones, so with many streams in its pool, each request would need a new connection.

        An event stream shares no HTTP/2 connection. What its loop hasn't read would use up the connection's flow control
        window, and so stall all other requests and streams.
        """
        if use == "stream" and uses_http2(http):
            return replace_pools(http, self._stream_pool, uses_http2)
        if self._is_borrowed:
            return replace_pools(http, self._private_pool, uses_http2)
        return replace_pools(http, self._private_pool) if self._is_default and use == "stream" else http

    def private_pools(self) -> list[Any]:
        stream_pools = [pool for reference in self._stream_pools.valuerefs() if (pool := reference())]
        return [*self._private_pools.values(), *stream_pools]

    def track(self, response: httpx.Response) -> None:
        if stream := response.extensions.get("network_stream"):
            self._streams[id(stream)] = stream

    def streams(self) -> list[Any]:
        return [stream for reference in self._streams.valuerefs() if (stream := reference())]

    def detach[Http: (httpx.Client, httpx.AsyncClient)](self, http: Http, sender: int) -> list[Any]:
        """Takes this client's connections out of their pools, and returns the streams for the caller to close."""
        streams = self.streams()
        pools = [pool for _, _, pool in find_pools(http)] + self.private_pools()

        # If a custom transport hides its pool, there is no telling which connections the application is using.
        if not pools:
            return [] if self._is_borrowed else streams
        return [stream for pool in pools for stream in remove_connections(pool, sender, streams)]

    def _private_pool(self, pool: Pool) -> Pool:
        return self._private_pools.get(pool) or self._private_pools.setdefault(pool, empty_copy(pool))

    def _stream_pool(self, pool: Pool) -> Pool:
        stream_pool = single_use_copy(pool)
        self._stream_pools[id(stream_pool)] = stream_pool
        return stream_pool


def shut_down(connection: socket.socket | None) -> None:
    """Ends a connection and wakes the thread that reads it. Closing the socket during a read would do neither."""
    if connection:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
