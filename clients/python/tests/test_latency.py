"""The client's guarantees on a link with a round trip of 80 ms."""

import time

import httpx
import pytest
from adapters import take_until
from links import distant
from nodes import WAIT
from repl_broker import Ended, Message, Ready
from test_start import values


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
