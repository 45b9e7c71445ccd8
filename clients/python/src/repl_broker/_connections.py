"""The connections that a client's requests have used, so that closing it leaves none open."""

import socket
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

import httpx


class Connections:
    """Holds httpcore's network streams, for as long as their pool does. Threads may share it."""

    def __init__(self) -> None:
        self._streams = WeakValueDictionary[int, Any]()

    def track(self, response: httpx.Response) -> None:
        if stream := response.extensions.get("network_stream"):
            self._streams[id(stream)] = stream

    def streams(self) -> list[Any]:
        return [stream for reference in self._streams.valuerefs() if (stream := reference())]


def shut_down(connection: socket.socket | None) -> None:
    """Ends a connection and wakes the thread that reads it. Closing the socket during a read would do neither."""
    if connection:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
