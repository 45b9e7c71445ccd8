"""A subscription starts at the call of `subscribe`."""

import time
from datetime import UTC, datetime

import httpx
import pytest
from adapters import take_until
from links import link
from nodes import WAIT
from repl_broker import Deleted, Gap, Message, Ready, _start
from repl_broker._start import Reopen, Start


def values(events):
    return [event.value for event in events if isinstance(event, Message)]


STARTS = [{}, {"after": "now"}, {"after": "1ms"}, {"tail": 1}]


@pytest.mark.parametrize("start", STARTS, ids=str)
def test_what_is_published_before_the_loop_begins_arrives(client, topic, monkeypatch, start):
    monkeypatch.setattr(_start, "TAIL_TOLERANCE", WAIT)
    monkeypatch.setattr(_start, "LOOP_DELAY_MAX", 0)
    events = client.subscribe(topic, **start)
    client.publish_batch(topic, [1, 2, 3])
    # That another subscription has delivered them doesn't make them old.
    take_until(client.subscribe(topic, after="earliest"), Ready)
    assert values(take_until(events, Ready)) == [1, 2, 3]


@pytest.mark.parametrize("start", STARTS, ids=str)
@pytest.mark.parametrize("fault", ["late", "lost"])
def test_what_is_published_while_the_stream_opens_arrives(connect, node, topic, monkeypatch, start, fault):
    def up(chunks):
        for chunk in chunks:
            while pending:
                node.request("POST", f"/topics/{topic}", {"value": pending.pop(0)})
                if not pending and fault == "lost":
                    return
            yield chunk

    # Any request now takes longer than the margin.
    monkeypatch.setattr(_start, "MARGIN_MAX", 0)
    monkeypatch.setattr(_start, "TAIL_TOLERANCE", 0)
    pending = [1, 2, 3]
    with link(node, up) as url:
        assert values(take_until(connect(url).subscribe(topic, **start), Ready)) == [1, 2, 3]


def test_a_slow_first_response_is_used(connect, node, topic, monkeypatch):
    # On this clock, each response takes three seconds.
    responses = []
    monkeypatch.setattr(_start, "_uptime", lambda: 3 * len(responses))
    take_until(connect(node.url, responses.append).subscribe(topic), Ready)
    assert len(responses) == 1


def test_a_stream_that_replays_much_history_is_reopened_once_at_the_start(connect, node, topic, monkeypatch):
    def publish_meanwhile(response):
        if response.url.path == "/sse":
            starts.append(response.url.params["after"])
            node.request("POST", f"/topics/{topic}", {"value": len(starts)})

    monkeypatch.setattr(_start, "MARGIN_MAX", WAIT)
    starts = []
    client = connect(node.url, publish_meanwhile)
    client.publish_batch(topic, ["x" * 1_000] * 100)

    messages = (event.value for event in client.subscribe(topic) if not isinstance(event, Ready))
    assert next(messages) == 1
    assert [after.endswith("ms") for after in starts] == [True, False]
    assert next(messages) == 2


def test_what_expires_while_the_stream_opens_is_a_gap(connect, node, topic):
    def publish_and_lose_the_first(_):
        if not node.values(topic):
            for value in [1, 2]:
                node.request("POST", f"/topics/{topic}", {"value": value})
            raise httpx.ReadError("lost")

    node.request("POST", "/topics", {"name": topic, "retention": {"maxMessages": 1}})
    gap, message, _ = take_until(connect(node.url, publish_and_lose_the_first).subscribe(topic), Ready)
    assert (type(gap), message.value) == (Gap, 2)


def test_an_earlier_deletion_is_not_reported(client, node, topic):
    node.request("POST", "/topics", {"name": topic})
    node.request("DELETE", f"/topics/{topic}")
    assert isinstance(next(client.subscribe(topic)), Ready)


def test_what_is_deleted_while_the_stream_opens_is_reported(connect, node, topic):
    def publish_and_delete(_):
        if pending:
            node.request("POST", f"/topics/{topic}", {"value": pending.pop()})
            node.request("DELETE", f"/topics/{topic}")
            raise httpx.ReadError("lost")

    pending = [1]
    events = take_until(connect(node.url, publish_and_delete).subscribe(topic), Ready)
    assert [type(event) for event in events] == [Gap, Deleted, Ready]


@pytest.mark.parametrize("lacks", [[], ["Repl-Time"]], ids=str)
def test_a_clients_own_earlier_messages_are_no_backlog(connect, node, topic, monkeypatch, lacks):
    def strip(response):
        for name in lacks:
            response.headers.pop(name, None)

    client = connect(node.url, strip)
    # The last acknowledgement is of a repeat, and so not the newest.
    for value in [1, 2, 1]:
        client.publish(topic, value, key=str(value))
    monkeypatch.setattr(time, "time", lambda: 0)
    assert values(take_until(client.subscribe(topic), Ready)) == []
    assert values(take_until(client.subscribe(topic, tail=1), Ready)) == [2]


def at(second):
    return datetime(2026, 1, 1, 0, 0, second, tzinfo=UTC)


def test_the_start_is_the_time_of_the_response_minus_the_time_since_the_call(monkeypatch):
    uptime = 100
    monkeypatch.setattr(_start, "_uptime", lambda: uptime)
    start = Start.now(None, None, "")
    assert start.query() == {"after": "1000ms"}
    uptime = 110
    with pytest.raises(Reopen):
        start.check_response({"Repl-Time": "2026-01-01T00:00:30.000Z"})
    assert start.query() == {"after": "2026-01-01T00:00:20.000+00:00"}
    assert [start.is_old("a-1", at(second)) for second in (19, 20)] == [True, False]


def test_a_tail_that_opens_promptly_keeps_its_length(monkeypatch):
    monkeypatch.setattr(_start, "_uptime", lambda: 100)
    start = Start.now(None, 1, "")
    start.query()
    start.check_response({"Repl-Time": at(30).isoformat()})
    start.check_tail("a-1", at(30))
    assert start.has_tail


def test_the_message_at_which_a_tail_is_reopened_is_not_skipped(monkeypatch):
    uptime = 100
    monkeypatch.setattr(_start, "_uptime", lambda: uptime)
    start = Start.now(None, 1, "")
    start.query()
    uptime = 102
    start.check_response({"Repl-Time": at(30).isoformat()})
    with pytest.raises(Reopen):
        start.check_tail("a-1", at(29))
    start.query()
    start.check_response({"Repl-Time": at(32).isoformat()})
    assert not start.is_old("a-1", at(29))


@pytest.mark.parametrize("check", [lambda start: start.check_gap([]), lambda start: start.is_old("a-1", at(0))])
def test_without_the_cluster_time_an_early_event_shrinks_the_margin_to_about_a_round_trip(monkeypatch, check):
    uptime = 100
    monkeypatch.setattr(_start, "_uptime", lambda: uptime)
    start = Start.now(None, None, "")
    start.query()
    uptime = 100.25
    # This header may be from a proxy whose clock is wrong.
    headers = {"Date": "Thu, 01 Jan 2026 00:00:30 GMT"}
    start.check_response(headers)
    with pytest.raises(Reopen):
        check(start)
    assert start.query() == {"after": "625ms"}
    start.check_response(headers)
    assert not check(start)
