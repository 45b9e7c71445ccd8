"""Operations on the connection pools in an httpx client, for which httpx and httpcore 1 have no public API."""

import copy
from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from typing import Any

import httpcore
import httpx

# The key in a request's httpx `extensions` whose value identifies the `Client` or `AsyncClient` that sent the request.
SENDER = "repl_broker.sender"

# The attributes of an httpcore pool that hold its state rather than its settings.
POOL_STATE = ("_connections", "_requests", "_optional_thread_lock")

# The error code for a stream that is no longer needed (RFC 9113, section 7).
HTTP2_CANCEL = 0x8


Pool = httpcore.ConnectionPool | httpcore.AsyncConnectionPool
Transport = httpx.BaseTransport | httpx.AsyncBaseTransport


def find_pools(owner: object) -> Iterator[tuple[object, str, Pool]]:
    """The pools in a client or a transport, each with the object and the name of the attribute that holds it."""
    for name, member in list(getattr(owner, "__dict__", {}).items()):
        if isinstance(member, Pool):
            yield owner, name, member

        children = member.values() if isinstance(member, dict) else [member]
        for each in children:
            if isinstance(each, Transport):
                yield from find_pools(each)


def uses_http2(owner: object) -> bool:
    return any(pool._http2 for _, _, pool in find_pools(owner))


def replace_pools[T](owner: T, replace: Callable[[Pool], Pool], wanted: Callable[[object], bool] = bool) -> T:
    """A shallow copy of a client or a transport, with other pools. Those that are not `wanted` stay as they are."""
    if not wanted(owner):
        return owner

    def replaced(member: object) -> object:
        if isinstance(member, Pool):
            return replace(member)
        if isinstance(member, Transport):
            return replace_pools(member, replace, wanted)
        if isinstance(member, dict) and any(isinstance(each, Transport) for each in member.values()):
            return {key: replaced(each) for key, each in member.items()}
        return member

    result = copy.copy(owner)
    vars(result).update({name: replaced(member) for name, member in vars(result).items()})
    return result


def empty_copy(pool: Pool) -> Pool:
    """A pool with the same settings, and no connections or requests."""
    empty = httpcore.ConnectionPool() if isinstance(pool, httpcore.ConnectionPool) else httpcore.AsyncConnectionPool()
    result = copy.copy(pool)
    vars(result).update({name: state for name, state in vars(empty).items() if name in POOL_STATE})
    return result


def single_use_copy(pool: Pool) -> Pool:
    """An empty copy of a pool, for one request. It closes its connection when the response is closed."""
    result = empty_copy(pool)
    vars(result)["_max_keepalive_connections"] = 0
    return result


def remove_connections(pool: Pool, sender: int, used_streams: Container[object]) -> list[Any]:
    """Removes the connections that the client with the id `sender` has used, unless other code is using them now.

    Returns their network streams. Those are safe to close, since the pool can no longer hand them out.
    """
    removed = []
    with pool._optional_thread_lock:
        for connection in pool.connections:
            stream = _stream_of(connection)
            senders = {each.request.extensions.get(SENDER) for each in pool._requests if each.connection is connection}
            is_own = senders == {sender} if senders else stream in used_streams
            if stream and is_own:
                vars(pool)["_connections"].remove(connection)
                removed.append(stream)
    return removed


def retire_http2_connections(http: httpx.AsyncClient, url: str) -> None:
    """Lets the HTTP/2 connections to `url` finish their requests, but take no new ones.

    httpcore drops a connection after its own timeout, but keeps it if the request is cancelled first.
    """
    target = httpx.URL(url)
    origin = httpcore.URL(scheme=target.raw_scheme, host=target.raw_host, port=target.port, target=b"/").origin
    for _, _, pool in find_pools(http):
        for connection in pool.connections:
            protocol = _protocol_of(connection)
            # httpcore itself sets this flag to drain a connection.
            if connection.can_handle_request(origin) and hasattr(protocol, "_used_all_stream_ids"):
                protocol._used_all_stream_ids = True


def reset_http2_stream(response: httpx.Response) -> None:
    """Tells the server to stop sending an unfinished response, with the next frames that its connection writes.

    When a response is closed, httpcore doesn't reset its HTTP/2 stream. The server would keep sending data, and use up
    the connection's flow control window.
    """
    if (stream_id := response.extensions.get("stream_id")) is None:
        return

    # The private attributes below may be missing if a custom transport wraps the body. The reset is then skipped.
    body: Any = response.stream
    with suppress(AttributeError, KeyError):
        state = body._stream._httpcore_stream._stream._connection._h2_state
        if state.state_machine.state.name != "CLOSED" and state.streams[stream_id].open:
            state.reset_stream(stream_id, HTTP2_CANCEL)


def _stream_of(connection: object) -> object:
    return getattr(_protocol_of(connection), "_network_stream", None)


def _protocol_of(connection: object) -> object:
    """The HTTP/1.1 or HTTP/2 connection inside a pool's connection."""
    while inner := getattr(connection, "_connection", None):
        connection = inner
    return connection
