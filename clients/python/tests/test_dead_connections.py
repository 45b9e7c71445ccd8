"""Connections that go silent while new ones work, as behind a NAT gateway that has lost its state."""

import asyncio
import json
import math
import threading
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
import pytest
from links import link
from nodes import WAIT
from repl_broker import AsyncClient, Client, UnavailableError

HTTP2 = {"http1": False, "http2": True, "verify": False, "trust_env": False}

# The cases that all clients share. tests/retries/README.md describes the fields.
CASES = json.loads((Path(__file__).parents[3] / "tests/retries/silences.json").read_text())

# How many rounds of calls must succeed in a row.
SUCCESSES_FOR_RECOVERY = 20


@contextmanager
def forgetful(node):
    """The URL of a link, and a function that silences its open connections."""
    alive = set()

    def up(chunks):
        alive.add(chunks)
        return (chunk for chunk in chunks if chunks in alive)

    with link(node, up) as url:
        yield url, alive.clear


@contextmanager
def freezable(node):
    """The URLs of two links, and a function that silences the one that was used, also for new connections."""
    used, is_frozen = set(), threading.Event()

    def up(name):
        def change(chunks):
            if not is_frozen.is_set():
                used.add(name)
            return (chunk for chunk in chunks if not (is_frozen.is_set() and name in used))

        return change

    with link(node, up("first")) as first, link(node, up("second")) as second:
        yield [first, second], is_frozen.set


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_a_silence_of_all_clients(node, topic, case):
    async def publish(client, n):
        async with asyncio.timeout(case.get("cancelMs", math.inf) / 1000):
            patience = case.get("deadlineMs", math.inf) / 1000
            await client.publish(f"{topic}:{n}", "x" * case.get("valueBytes", 0), patience=patience)

    async def errors_of_round(client):
        results = await asyncio.gather(*[publish(client, n) for n in range(case["calls"])], return_exceptions=True)
        return [error for error in results if error]

    async def main(urls, silence):
        async with (
            httpx.AsyncClient(**HTTP2) as http,
            AsyncClient(urls, http=http, timeout=case["timeoutMs"] / 1000) as client,
            asyncio.timeout(WAIT),
        ):
            await client.publish(topic, "before")
            silence()
            if case["expect"] == "success":
                assert await errors_of_round(client) == []
                return

            successes = 0
            while successes < SUCCESSES_FOR_RECOVERY:
                successes = 0 if await errors_of_round(client) else successes + 1

    with (freezable if case["silent"] == "node" else forgetful)(node) as (urls, silence):
        asyncio.run(main(urls, silence))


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
