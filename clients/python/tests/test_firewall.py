"""A firewall that rejects some requests, always the same ones, and passes all others."""

import itertools
from contextlib import contextmanager

import httpx
import pytest
from adapters import take_until
from links import link
from nodes import WAIT, forward
from repl_broker import Message, Ready, RefusedError, _session
from test_order import together


@pytest.fixture(autouse=True)
def short_backoff(monkeypatch):
    monkeypatch.setattr(_session, "BACKOFF_MAX", 0)


def is_suspect(request):
    return b"attack" in request.url.raw_path + request.content


@contextmanager
def firewall(node):
    """Its URL. It replaces a suspect request with one that the node rejects, and the node's answer with a page."""

    def up(chunks):
        for chunk in chunks:
            yield chunk.replace(b"attack", b"\0" * 6)

    def down(chunks):
        for chunk in chunks:
            if chunk.startswith(b"HTTP/1.1 400"):
                yield b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 4\r\n\r\n<h1>"
                return
            yield chunk

    with link(node, up, down) as url:
        yield url


@pytest.mark.parametrize("status", [400, 403, 404, 451])
def test_a_rejected_message_fails_alone_and_the_others_keep_their_order(node, topic, status):
    def through(request):
        return httpx.Response(status, text="<h1>") if is_suspect(request) else forward(request)

    values = [0, 1, 2, "attack", 4, 5, "attack", 7]
    results = together(node, lambda client: [client.publish(topic, each, patience=WAIT) for each in values], through)
    refusals = {n: result.code for n, result in enumerate(results) if isinstance(result, RefusedError)}
    assert refusals == {3: f"status-{status}", 6: f"status-{status}"}
    assert node.values(topic) == [0, 1, 2, 4, 5, 7]


def test_the_messages_of_one_call_fail_together(node, topic):
    def through(request):
        return httpx.Response(403, json={"code": "blocked"}) if is_suspect(request) else forward(request)

    def publishes(client):
        yield client.publish(topic, 0, patience=WAIT)
        yield client.publish_batch(topic, [1, "attack", 2], patience=WAIT)
        yield client.publish_all([(topic, 3), (f"{topic}:other", "attack")], patience=WAIT)
        yield client.publish_batch(topic, [4, 5], patience=WAIT)

    _, batch, many, _ = together(node, publishes, through)
    assert [(type(each), each.code) for each in (batch, many)] == [(RefusedError, "blocked")] * 2
    assert node.values(topic) == [0, 4, 5]


def test_a_pipe_stores_nothing_after_a_rejected_piece(connect, node, topic):
    with firewall(node) as url, pytest.raises(RefusedError, match="status-403"):
        connect(url).pipe(topic, [0, 1, "attack", 3])
    assert node.outcome(topic) == ([0, 1], "The writer has failed.")


def test_a_rejected_topic_fails_only_its_subscription(connect, node, topic):
    with firewall(node) as url:
        client = connect(url)
        events = client.subscribe(topic)
        take_until(events, Ready)
        with pytest.raises(RefusedError, match="status-403"):
            next(client.subscribe("attack"))
        client.publish(topic, 1, patience=WAIT)
        assert take_until(events, Message)[-1].value == 1


def test_another_address_is_tried_before_a_message_fails(connect, node, topic, monkeypatch):
    monkeypatch.setattr("random.shuffle", lambda _: None)
    with firewall(node) as url:
        connect([url, node.url]).publish(topic, "attack", patience=WAIT)
    assert node.values(topic) == ["attack"]


@pytest.mark.parametrize("period", [[404], [404, None]], ids=["everything", "every other request"])
def test_a_router_that_fails_for_a_while_is_outlasted(node, topic, period):
    statuses = itertools.chain([None], period * 20)

    def through(request):
        return httpx.Response(status) if (status := next(statuses, None)) else forward(request)

    async def publish_twice(client):
        await client.publish(topic, 0, patience=WAIT)
        await client.publish(topic, 1, patience=WAIT)

    assert together(node, lambda client: [publish_twice(client)], through) == [None]
    assert node.values(topic) == [0, 1]
