"""Tokens whose permissions change, on a link with a round trip of 80 ms."""

import asyncio
import math
from contextlib import aclosing

import httpx
import pytest
from adapters import PATIENT
from links import distant
from repl_broker import AsyncClient, Ready, RefusedError, _bearer, _renewal, sign_token

SECRET = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def guarded(start_shared, tmp_path_factory):
    secret = tmp_path_factory.mktemp("keys") / "secret"
    secret.write_text(SECRET)
    return start_shared("--token-secret-file", secret, "--anonymous-subscribe", "*:public", "--keep-alive", "1s")


@pytest.fixture
def url(guarded):
    with distant(guarded) as url:
        yield url


async def first_event(client, topic):
    async with aclosing(client.subscribe(topic)) as events:
        return await anext(events)


def test_a_granted_room_opens_and_a_forbidden_one_fails_at_the_renewal_limit(connect, url, monkeypatch):
    monkeypatch.setattr(_bearer, "USELESS_SECONDS", math.inf)
    monkeypatch.setattr(_renewal, "STREAM_PAUSE", 0)
    rooms = ["lobby"]
    client = connect(url, token=lambda: sign_token(SECRET, subscribe=rooms))
    for _ in range(3):
        with pytest.raises(RefusedError, match="forbidden"):
            next(client.subscribe("room"))

    rooms.append("room")
    assert isinstance(next(client.subscribe("room")), Ready)


@pytest.mark.parametrize("call", [first_event, lambda client, room: client.publish(room, 1)], ids=["stream", "publish"])
def test_a_token_that_was_requested_before_a_call_does_not_decide_it(url, call):
    async def fetch():
        token = sign_token(SECRET, subscribe=rooms, publish=rooms)
        if rooms[-1] == "first":
            is_fetching.set()
            await is_second_sent.wait()
        return token

    async def on_request(request):
        if "second" in str(request.url):
            is_second_sent.set()

    async def main():
        http = httpx.AsyncClient(event_hooks={"request": [on_request]}, verify=False, trust_env=False)
        async with AsyncClient(url, token=fetch, http=http, **PATIENT) as client:
            await call(client, "lobby")
            rooms.append("first")
            first = asyncio.create_task(call(client, "first"))
            await is_fetching.wait()
            rooms.append("second")
            await asyncio.gather(first, call(client, "second"))

    rooms = ["lobby"]
    is_fetching = asyncio.Event()
    is_second_sent = asyncio.Event()
    asyncio.run(main())


def test_concurrent_calls_share_their_tokens(url, monkeypatch):
    async def fetch():
        fetches.append(None)
        await asyncio.sleep(0.08)
        return sign_token(SECRET)

    async def main():
        async with AsyncClient(url, token=fetch, **PATIENT) as client:
            publishes = [client.publish(f"room:{number}", 1) for number in range(20)]
            return await asyncio.gather(*publishes, return_exceptions=True)

    monkeypatch.setattr(_bearer, "SHARING_SECONDS", math.inf)
    fetches = []
    assert {type(result) for result in asyncio.run(main())} == {RefusedError}
    assert len(fetches) == 2
