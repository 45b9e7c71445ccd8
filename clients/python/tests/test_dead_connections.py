"""Connections that go silent while new ones work, as behind a NAT gateway that has lost its state."""

import asyncio
from contextlib import closing, contextmanager

import httpx
import pytest
from links import link
from nodes import WAIT
from repl_broker import AsyncClient, Client, UnavailableError

HTTP2 = {"http1": False, "http2": True, "verify": False, "trust_env": False}


@contextmanager
def forgetful(node):
    """The URL of a link, and a function that silences its open connections."""
    alive = set()

    def up(chunks):
        alive.add(chunks)
        return (chunk for chunk in chunks if chunks in alive)

    with link(node, up) as url:
        yield url, alive.clear


# With a `timeout` of WAIT, the retry timeout of the call ends first, and the next call would outlast its own on the
# dead connection.
@pytest.mark.parametrize("is_borrowed", [True, False])
def test_a_blocking_call_after_a_timeout_uses_a_new_http2_connection(node, topic, is_borrowed):
    with (
        forgetful(node) as (url, forget),
        httpx.Client(**HTTP2) as http,
        closing(Client(url, http=http if is_borrowed else lambda: http, timeout=WAIT)) as client,
    ):
        client.publish(topic, "before")
        forget()
        with pytest.raises(UnavailableError):
            client.publish(topic, "lost", patience=0.5)
        client.publish(topic, "after", patience=WAIT / 4)
    assert node.values(topic) == ["before", "after"]


@pytest.mark.parametrize("is_borrowed", [True, False])
def test_an_async_call_after_a_timeout_uses_a_new_http2_connection(node, topic, is_borrowed):
    async def main(url, forget):
        async with (
            httpx.AsyncClient(**HTTP2) as http,
            AsyncClient(url, http=http if is_borrowed else lambda: http, timeout=WAIT) as client,
        ):
            await client.publish(topic, "before")
            forget()
            with pytest.raises(UnavailableError):
                await client.publish(topic, "lost", patience=0.5)
            await client.publish(topic, "after", patience=WAIT / 4)

    with forgetful(node) as (url, forget):
        asyncio.run(main(url, forget))
    assert node.values(topic) == ["before", "after"]
