"""The client's guarantees on a link with a round trip of 80 ms."""

import time

import httpx
import pytest
from adapters import take_until
from links import distant
from nodes import WAIT
from repl_broker import Ended, Gap, Message, Ready
from test_subscribe import part, values


@pytest.fixture
def url(node):
    with distant(node) as url:
        yield url


def busy(_):
    """A process that reads a response late estimates its start too early."""
    time.sleep(0.1)


def test_a_worker_that_subscribes_for_each_job_gets_each_job_once(connect, node, url, topic):
    client = connect(url, busy)
    for job in range(3):
        events = client.subscribe(topic)
        assert values(take_until(events, Ready)) == []
        node.request("POST", f"/topics/{topic}", {"value": job})
        assert next(events).value == job


def test_a_delivered_message_still_reaches_open_subscriptions_and_those_that_want_history(connect, node, url, topic):
    client = connect(url)
    both = [client.subscribe(topic), client.subscribe(topic)]
    for events in both:
        take_until(events, Ready)
    node.request("POST", f"/topics/{topic}", {"value": 1})
    assert [next(events).value for events in both] == [1, 1]

    for start in [{"tail": 1}, {"after": "1h"}, {"after": "earliest"}]:
        assert values(take_until(client.subscribe(topic, **start), Ready)) == [1]


def test_a_lagging_node_repeats_no_delivered_message_after_ready(connect, node, url, topic):
    def lag(response):
        if recorded:
            response.stream = httpx.ByteStream(recorded)

    recorded = b""
    client = connect(url, lag)
    # A node that lacks the message at first sends the same as a stream that was opened before the publish.
    with httpx.stream("GET", f"{node.url}/sse?topic={topic}", timeout=WAIT, trust_env=False) as earlier:
        chunks = earlier.iter_bytes()
        text = b""
        while b"repl.ready" not in text:
            text += next(chunks)
        node.request("POST", f"/topics/{topic}", {"value": "last", "end": True})
        while b'"last"' not in text or not text.endswith(b"\n\n"):
            text += next(chunks)
    assert isinstance(next(client.subscribe(topic, tail=1)), Message)

    recorded = text
    assert [type(event) for event in client.subscribe(topic)] == [Ready, Ended]


def test_after_a_recovery_an_open_subscription_gets_the_replay_and_a_new_one_does_not(connect, start, topic):
    node = start()
    with distant(node) as url:
        client = connect(url)
        events = client.subscribe(topic)
        take_until(events, Ready)
        client.publish_batch(topic, [part("a", "1/2"), "old"])
        assert next(events).value == "old"

        node.recover()
        client.publish_batch(topic, [part("b", "2/2")])
        gap, *replay = take_until(events, Ready)
        assert (type(gap), gap.reason, values(replay)) == (Gap, "epoch", ["old", "ab"])

        later = client.subscribe(topic)
        assert values(take_until(later, Ready)) == []
        client.publish(topic, "new")
        assert next(later).value == next(events).value == "new"


@pytest.mark.parametrize("status", [429, 503])
def test_a_proxys_rate_limit_fails_no_publish_and_causes_no_other_request(
    connect, node, url, topic, monkeypatch, status
):
    def limit(response):
        methods.append(response.request.method)
        if len(methods) <= 6:
            response.status_code = status
            response.stream = httpx.ByteStream(b"<h1>")

    monkeypatch.setattr("repl_broker._session.BACKOFF_MAX", 0)
    methods = []
    connect(url, limit).publish(topic, 1)
    assert (methods, node.values(topic)) == (["POST"] * 7, [1])
