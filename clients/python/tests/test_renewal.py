"""Tokens whose permissions change, on a link with a round trip of 80 ms."""

import asyncio
import math
import time
from contextlib import aclosing
from unittest.mock import Mock

import httpx
import pytest
from adapters import PATIENT, Blocking, take_until
from links import distant
from nodes import WAIT, problem
from repl_broker import (
    AsyncClient,
    Client,
    Message,
    Ready,
    RefusedError,
    UnavailableError,
    _bearer,
    _renewal,
    sign_token,
)
from repl_broker._io import run

SECRET = "0123456789abcdef" * 4
EXPIRED = sign_token(SECRET, expires_in=-3600)


@pytest.fixture(scope="module")
def guarded(start_for_session, tmp_path_factory):
    secret = tmp_path_factory.mktemp("keys") / "secret"
    secret.write_text(SECRET)
    return start_for_session("--token-secret-file", secret, "--anonymous-subscribe", "*:public", "--keep-alive", "1s")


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

    monkeypatch.setattr(_bearer, "FETCH_WAIT_SECONDS", math.inf)
    fetches = []
    assert {type(result) for result in asyncio.run(main())} == {RefusedError}
    assert len(fetches) == 2


def post(node, path, body):
    node.request("POST", path, body, sign_token(SECRET, admin=True, publish="**"))


@pytest.mark.parametrize("pattern", ["private", "*"])
def test_a_subscription_misses_nothing_while_its_token_is_missing(connect, guarded, url, topic, monkeypatch, pattern):
    monkeypatch.setattr(_bearer, "MISSING_INTERVAL", 0)
    tokens = [sign_token(SECRET, subscribe="**"), None, None, sign_token(SECRET, subscribe="**", token_id=topic)]
    events = connect(url, token=tokens.pop).subscribe(match=f"{topic}:{pattern}")
    take_until(events, Ready)

    post(guarded, "/revocations", {"token": topic})
    for name in ["private", "public"]:
        post(guarded, f"/topics/{topic}:{name}", {"value": name})
    assert take_until(events, Message)[-1].value == "private"
    assert not tokens


def test_a_publish_waits_for_a_missing_token_only_if_it_may_retry(connect, url, topic, monkeypatch):
    monkeypatch.setattr(_bearer, "MISSING_SECONDS", math.inf)
    monkeypatch.setattr(_bearer, "MISSING_INTERVAL", 0)
    client = connect(url, token=[sign_token(SECRET, publish=topic), None, None, None, sign_token(SECRET)].pop)
    with pytest.raises(RefusedError, match="unauthenticated"):
        client.publish(topic, 1, patience=0)
    assert client.publish(topic, 1).seq == 1


def test_a_subscription_that_became_a_guest_uses_the_token_that_returns(connect, guarded, url, topic, monkeypatch):
    monkeypatch.setattr(_bearer, "MISSING_SECONDS", 0)
    monkeypatch.setattr(_renewal, "RECHECK_INTERVAL", 0)
    token = sign_token(SECRET, subscribe="**", token_id=topic)
    client = connect(url, token=lambda: token)
    events = client.subscribe(match=f"{topic}:*")
    take_until(events, Ready)

    token = None
    post(guarded, "/revocations", {"token": topic})
    take_until(events, Ready)
    with pytest.raises(RefusedError, match="unauthenticated"):
        next(client.subscribe(f"{topic}:private"))

    token = sign_token(SECRET, subscribe="**")
    post(guarded, f"/topics/{topic}:private", {"value": 1})
    assert take_until(events, Message)[-1].value == 1


def test_a_subscription_waits_until_an_expired_token_is_renewed(connect, url, topic, monkeypatch):
    monkeypatch.setattr(_renewal, "EXPIRY_GRACE", math.inf)
    monkeypatch.setattr(_renewal, "EXPIRY_BACKOFF_MAX", 0)
    tokens = [sign_token(SECRET, subscribe=topic), *[EXPIRED] * 5]
    assert isinstance(next(connect(url, token=tokens.pop).subscribe(topic)), Ready)


def test_a_subscription_fails_if_its_token_stays_expired(connect, url, topic, monkeypatch):
    monkeypatch.setattr(_renewal, "EXPIRY_GRACE", 0.1)
    with pytest.raises(RefusedError, match="invalid-token"):
        next(connect(url, token=lambda: EXPIRED).subscribe(topic))


@pytest.mark.parametrize(
    ("make_source", "requests"),
    [
        pytest.param(lambda: EXPIRED, 1, id="fixed"),
        pytest.param(lambda: lambda: sign_token(SECRET[::-1], expires_in=-3600), 2, id="wrongly signed"),
        pytest.param(lambda: ["", EXPIRED, EXPIRED].pop, 3, id="signed out"),
    ],
)
def test_a_subscription_does_not_wait_for_other_tokens(connect, guarded, topic, make_source, requests):
    responses = []
    with pytest.raises(RefusedError):
        next(connect(guarded.url, responses.append, token=make_source()).subscribe(topic))
    assert len(responses) == requests


@pytest.mark.parametrize(
    ("members", "waits"),
    [
        pytest.param({"reason": "expired", "detail": "Any text."}, True, id="expired"),
        pytest.param({"detail": "Any text."}, True, id="no reason"),
        pytest.param({"reason": "revoked", "detail": "The token has expired."}, False, id="another reason"),
    ],
)
def test_the_reason_of_an_invalid_token_decides_whether_a_subscription_waits(monkeypatch, members, waits):
    def reject_five_times(request):
        requests.append(request)
        if len(requests) <= 5:
            return httpx.Response(401, json=problem("invalid-token", **members))
        return httpx.Response(200, headers={"Content-Type": "text/event-stream"}, text=ready)

    monkeypatch.setattr(_renewal, "EXPIRY_GRACE", math.inf)
    monkeypatch.setattr(_renewal, "EXPIRY_BACKOFF_MAX", 0)
    ready = "event: repl.ready\nid: e-1\ndata: {}\n\n"
    requests = []
    http = httpx.Client(transport=httpx.MockTransport(reject_five_times))

    with Client("http://a.invalid", http=http, token=lambda: "token") as client:
        events = client.subscribe("a", after="earliest")
        if waits:
            assert isinstance(next(events), Ready)
        else:
            with pytest.raises(RefusedError, match="invalid-token"):
                next(events)
    assert len(requests) == (6 if waits else 2)


def test_a_request_whose_tokens_keep_expiring_in_transit_succeeds_with_a_fresh_one(guarded, topic):
    def replace_token(response):
        """Another request fetches the next token while this one is in transit."""
        if response.status_code == 401:
            token = client._session.token
            run(token.get(WAIT, requested_after=token.tick()))

    tokens = [sign_token(SECRET, publish=topic), *(sign_token(SECRET, expires_in=-3600) for _ in range(4))]
    with Blocking(guarded.url, replace_token, token=tokens.pop) as client:
        assert client.publish(topic, 1).seq == 1


def test_all_publishes_share_the_backoff_of_a_failing_token_function(connect, guarded, monkeypatch):
    monkeypatch.setattr(_bearer, "backoff", lambda _: WAIT)
    monkeypatch.setattr(_bearer, "BURST_GAP", WAIT)
    fetch = Mock(side_effect=OSError("the issuer is down"))
    client = connect(guarded.url, token=fetch)
    for number in range(20):
        with pytest.raises(UnavailableError, match="the issuer is down"):
            client.publish(f"room:{number}", 1, patience=0)
    assert fetch.call_count == 2 + _bearer.BACKOFF_SKIPS_MAX


def test_an_occasional_publish_tries_a_failing_token_function_at_once(connect, guarded, topic, monkeypatch):
    monkeypatch.setattr(_bearer, "backoff", lambda _: WAIT)
    monkeypatch.setattr(_bearer, "BURST_GAP", 0)
    client = connect(guarded.url, token=Mock(side_effect=[*[OSError] * 10, sign_token(SECRET, publish=topic)]))
    for _ in range(10):
        with pytest.raises(UnavailableError):
            client.publish(topic, 1, patience=0)
    assert client.publish(topic, 1, patience=0).seq == 1


def test_a_failing_token_function_is_called_again_while_the_clock_is_frozen(guarded, topic, monkeypatch):
    fetch = Mock(side_effect=[*[OSError] * 4, sign_token(SECRET, publish=topic)])
    with Blocking(guarded.url, token=fetch) as client, monkeypatch.context() as patch:
        patch.setattr(time, "sleep", lambda _: None)
        patch.setattr(time, "monotonic", lambda: 0)
        assert client.publish(topic, 1, patience=WAIT).seq == 1
