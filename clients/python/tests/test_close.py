"""Closing a client ends its calls and subscriptions, whatever they wait for."""

import asyncio
import errno
import logging
import os
import socket
import threading
from concurrent.futures import Future
from contextlib import ExitStack, aclosing, closing, contextmanager

import httpx
import pytest
from adapters import Blocking, take_until
from links import link
from nodes import WAIT, problem, sockets, until
from repl_broker import AsyncClient, Client, Ready, ReplError

# In seconds. A subscription that is not woken outlasts the test.
ENDLESS = 43_200


@pytest.fixture(scope="module")
def quiet_node(start_for_session):
    return start_for_session("--keep-alive", "5m")


@contextmanager
def obstacle(kind, node, is_waiting):
    """The URL and the transport with which a subscription comes to wait for this."""
    if kind == "message":
        yield node.url, None
    elif kind == "retry":
        busy = httpx.Response(200, headers={"Content-Type": "text/event-stream"}, text=f"retry: {ENDLESS}000\n\n")
        yield node.url, httpx.MockTransport(lambda _: is_waiting.set() or busy)
    else:
        with ExitStack() as stack:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

            def accept():
                stack.enter_context(listener.accept()[0]).recv(1)
                is_waiting.set()

            threading.Thread(target=accept, daemon=True).start()
            yield f"{'https' if kind == 'handshake' else 'http'}://127.0.0.1:{listener.getsockname()[1]}", None


def read_blocking(url, transport, is_waiting):
    def read():
        for _ in client.subscribe("news"):
            is_waiting.set()

    http = httpx.Client(transport=transport, verify=False, trust_env=False)
    client = Client(url, http=http, timeout=ENDLESS, keep_alive=ENDLESS)
    return read, client.close


def read_async(url, transport, is_waiting):
    async def read():
        async with aclosing(client.subscribe("news")) as events:
            async for _ in events:
                is_waiting.set()

    def http():
        return httpx.AsyncClient(transport=transport, verify=False, trust_env=False)

    client = AsyncClient(url, http=http, timeout=ENDLESS, keep_alive=ENDLESS)
    return lambda: asyncio.run(read()), lambda: asyncio.run(client.aclose())


@pytest.mark.parametrize("kind", ["message", "retry", "headers", "handshake"])
@pytest.mark.parametrize("reader", [read_blocking, read_async])
def test_close_wakes_a_subscription_in_another_thread(quiet_node, reader, kind):
    is_waiting = threading.Event()
    with obstacle(kind, quiet_node, is_waiting) as (url, transport):
        read, close = reader(url, transport, is_waiting)
        code = in_thread(read)
        until(is_waiting.is_set)
        close()
        assert code.result(WAIT) == "closed"


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_that_closes_the_client_leaves_the_streams_of_its_parent_alone(node, topic):
    with Blocking(node.url) as client:
        events, received = client.subscribe(topic), Future()
        take_until(events, Ready)
        threading.Thread(target=lambda: received.set_result(next(events)), daemon=True).start()
        until(lambda: client._io.closing._waiters)
        if not (child := os.fork()):
            client.close()
            os._exit(0)
        os.waitpid(child, 0)
        client.publish(topic, 1)
        assert received.result(WAIT).value == 1


def in_thread(call):
    """The future code of the error that a call of either client raises."""

    def run():
        try:
            finish(call())
        except ReplError as error:
            code.set_result(error.code)

    code = Future()
    threading.Thread(target=run, daemon=True).start()
    return code


def finish(result):
    return asyncio.run(result) if asyncio.iscoroutine(result) else result


@pytest.mark.parametrize(("kind", "http"), [(Client, httpx.Client), (AsyncClient, httpx.AsyncClient)])
def test_close_wakes_publishes_that_wait_to_retry(kind, http, caplog):
    caplog.set_level(logging.INFO)
    limited = httpx.Response(429, headers={"Retry-After": str(ENDLESS)}, json=problem("publish-rate"))
    client = kind("http://broker.invalid", http=lambda: http(transport=httpx.MockTransport(lambda _: limited)))
    codes = [in_thread(lambda: client.publish("news", 1)) for _ in range(2)]
    until(lambda: "retrying" in caplog.text)

    finish(client.close() if kind is Client else client.aclose())
    assert [code.result(WAIT) for code in codes] == ["closed", "closed"]


def test_close_ends_the_writer_of_a_pipe_whose_source_is_silent(node, topic):
    def source():
        client.close()
        until(lambda: set(threading.enumerate()) <= before)
        yield 1

    before = set(threading.enumerate())
    client = Blocking(node.url)
    with pytest.raises(ReplError, match="closed"):
        client.pipe(topic, source())


@pytest.mark.parametrize("state", ["handshake", "new", "reused"])
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_close_ends_a_connection_that_waits_for_a_response(quiet_node, topic, kind, state):
    def swallow(chunks):
        for chunk in chunks:
            if state != "reused" or b"unanswered" in chunk:
                break
            yield chunk
        is_waiting.set()
        list(chunks)
        is_disconnected.set()

    async def publish():
        for name in [topic, "unanswered"]:
            if asyncio.iscoroutine(result := client.publish(name, 1, patience=ENDLESS)):
                await result

    is_waiting = threading.Event()
    is_disconnected = threading.Event()
    with link(quiet_node, swallow) as url:
        client = kind(url.replace("http", "https") if state == "handshake" else url, timeout=ENDLESS)
        code = in_thread(publish)
        until(is_waiting.is_set)

        finish(client.close() if kind is Client else client.aclose())
        assert code.result(WAIT) == "closed"
        until(is_disconnected.is_set)


@pytest.mark.parametrize("is_created", [True, False])
@pytest.mark.parametrize(("kind", "http_kind"), [(Client, httpx.Client), (AsyncClient, httpx.AsyncClient)])
def test_close_closes_only_an_http_client_from_a_function(node, topic, kind, http_kind, is_created):
    http = http_kind(verify=False, trust_env=False)
    client = kind(node.url, http=(lambda: http) if is_created else http, timeout=WAIT)
    finish(client.publish(topic, 1))
    finish(client.close() if kind is Client else client.aclose())
    assert http.is_closed == is_created
    with pytest.raises(ReplError, match="closed"):
        finish(client.publish(topic, 2))


def test_close_frees_its_connections_in_the_applications_http_client_and_no_others(node, topic):
    with httpx.Client(verify=False, trust_env=False, timeout=WAIT) as http:
        client = Client(node.url, http=http)
        client.publish(topic, 1)
        # This stream takes over the connection of the publish.
        with http.stream("GET", f"{node.url}/sse?topic={topic}") as stream:
            before = sockets()
            client.publish(topic, 2)
            client.close()
            assert sockets() <= before

            http.post(f"{node.url}/topics/{topic}", json={"value": "afterwards"})
            assert any("afterwards" in line for line in stream.iter_lines())


def test_aclose_frees_its_connections_in_the_applications_http_client_and_no_others(node, topic):
    async def main():
        async with httpx.AsyncClient(verify=False, trust_env=False, timeout=WAIT) as http:
            client = AsyncClient(node.url, http=http)
            await client.publish(topic, 1)
            async with http.stream("GET", f"{node.url}/sse?topic={topic}") as stream:
                before = sockets()
                await client.publish(topic, 2)
                await client.aclose()
                assert sockets() <= before

                await http.post(f"{node.url}/topics/{topic}", json={"value": "afterwards"})
                assert await anext(line async for line in stream.aiter_lines() if "afterwards" in line)

    asyncio.run(main())


def test_a_subscription_needs_no_spare_file_descriptor(node, topic, monkeypatch):
    def dup(_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket.socket, "dup", dup)
    with Blocking(node.url) as client:
        assert isinstance(next(client.subscribe(topic)), Ready)


def http_options(version):
    return {"http1": version == 1, "http2": version == 2, "verify": False, "trust_env": False, "timeout": WAIT}


@pytest.mark.parametrize("version", [1, 2])
def test_close_ends_a_subscription_beside_the_applications_requests(quiet_node, topic, version):
    with httpx.Client(**http_options(version)) as http:
        with Client(quiet_node.url, http=http) as client:
            client.publish(topic, 1)

        with http.stream("GET", f"{quiet_node.url}/sse?topic={topic}") as stream:
            before = sockets()
            with Client(quiet_node.url, http=http, keep_alive=ENDLESS) as client:
                events = client.subscribe("news")
                take_until(events, Ready)
                code = in_thread(lambda: next(events))
                until(lambda: client._io.closing._waiters)
            assert code.result(WAIT) == "closed"
            assert sockets() <= before

            http.post(f"{quiet_node.url}/topics/{topic}", json={"value": "afterwards"})
            assert any("afterwards" in line for line in stream.iter_lines())


@pytest.mark.parametrize("version", [1, 2])
def test_aclose_ends_a_subscription_beside_the_applications_requests(quiet_node, topic, version):
    async def main():
        async with httpx.AsyncClient(**http_options(version)) as http:
            async with AsyncClient(quiet_node.url, http=http) as client:
                await client.publish(topic, 1)

            async with http.stream("GET", f"{quiet_node.url}/sse?topic={topic}") as stream:
                before = sockets()
                async with AsyncClient(quiet_node.url, http=http, keep_alive=ENDLESS) as client:
                    events = client.subscribe("news")
                    await anext(events)
                    reader = asyncio.ensure_future(anext(events))
                with pytest.raises(ReplError, match="closed"):
                    await reader
                assert sockets() <= before

                await http.post(f"{quiet_node.url}/topics/{topic}", json={"value": "afterwards"})
                assert await anext(line async for line in stream.aiter_lines() if "afterwards" in line)

    asyncio.run(main())


def test_a_subscription_that_is_left_ends_its_http2_stream(start):
    node = start()
    http = httpx.Client(**http_options(2))
    with Client(node.url, http=lambda: http, timeout=WAIT) as client:
        with closing(client.subscribe("news")) as events:
            take_until(events, Ready)

        until(lambda: "repl_http_streams 0" in http.get(f"{node.url}/metrics").text)
