"""The connections that a client's requests have used, so that closing it leaves none open."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, TypeAlias
from weakref import WeakValueDictionary

import httpcore
import httpx

# This extension of a request identifies the client that has sent it.
SENDER = "repl_broker.sender"

Pool: TypeAlias = httpcore.ConnectionPool | httpcore.AsyncConnectionPool


class Connections:
    """Holds httpcore's network streams, for as long as their pool does. Threads may share it."""

    def __init__(self) -> None:
        self._streams = WeakValueDictionary[int, Any]()

    def track(self, response: httpx.Response) -> None:
        if stream := response.extensions.get("network_stream"):
            self._streams[id(stream)] = stream

    def streams(self) -> list[Any]:
        return [stream for reference in self._streams.valuerefs() if (stream := reference())]

    def unshared(self, http: httpx.Client | httpx.AsyncClient, sender: int) -> list[Any]:
        """The streams that no request of another sender is using. httpcore has no public way to tell."""
        shared = [
            _stream_of(each.connection)
            for _, _, pool in find_pools(http)
            for each in list(vars(pool).get("_requests", ()))
            if each.request.extensions.get(SENDER) != sender
        ]
        return [stream for stream in self.streams() if stream not in shared]


def find_pools(owner: object) -> Iterator[tuple[object, str, Pool]]:
    """The pools in a client or a transport, each with the object and the name of the attribute that holds it."""
    for name, member in list(getattr(owner, "__dict__", {}).items()):
        if isinstance(member, Pool):
            yield owner, name, member
        for each in member.values() if isinstance(member, dict) else [member]:
            if isinstance(each, httpx.BaseTransport | httpx.AsyncBaseTransport):
                yield from find_pools(each)


def shut_down(connection: socket.socket | None) -> None:
    """Ends a connection and wakes the thread that reads it. Closing the socket during a read would do neither."""
    if connection:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def _stream_of(connection: object) -> object:
    while inner := getattr(connection, "_connection", None):
        connection = inner
    return getattr(connection, "_network_stream", None)
