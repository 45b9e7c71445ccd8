import asyncio
from datetime import datetime
from itertools import islice

import httpx
import pytest
from adapters import PATIENT, Blocking, take_until
from links import link
from nodes import WAIT, until
from repl_broker import Client, Deleted, Ended, Gap, Message, NewMessage, Ready, RefusedError, Reset, _latest, _pools


def values(events):
    return [event.value for event in events if isinstance(event, Message)]


def test_history_comes_before_ready_and_live_messages_after_it(client, node, topic):
    text = "a\u2028b\x85c\r\nd"
    id = client.publish(topic, text, type="note", headers={"a": "b"}).id
    events = client.subscribe(topic, match=f"{topic}:*", after="earliest")
    created_at = datetime.fromisoformat(node.messages(topic)[0]["createdAt"])
    assert next(events) == Message(
        id=id, topic=topic, seq=1, value=text, type="note", headers={"a": "b"}, created_at=created_at, end=False
    )
    assert isinstance(next(events), Ready)
    client.publish(f"{topic}:too:deep", 1)
    client.publish(f"{topic}:new", 2)
    assert next(events).value == 2


def test_a_subscription_starts_where_it_is_told_to(client, topic):
    first, *_ = client.publish_batch(topic, [1, 2, 3])
    for start, expected in [({}, []), ({"after": first.id}, [2, 3]), ({"tail": 1}, [3]), ({"after": "1h"}, [1, 2, 3])]:
        assert values(take_until(client.subscribe(topic, **start), Ready)) == expected


def test_latest_starts_with_the_newest_values_and_resumes_with_the_changes(client, node, topic):
    a, b, c = (f"{topic}:{name}" for name in "abc")
    client.publish_all([(c, 1), (b, 2), (a, 3), (a, 4)])
    reset, *messages, ready = take_until(client.subscribe(match=f"{topic}:*", latest=True), Ready)
    assert (type(reset), values(messages)) == (Reset, [4, 2, 1])

    node.request("DELETE", f"/topics/{a}")
    client.publish_batch(b, [5, 6])
    deleted, message, _ = take_until(client.subscribe(match=f"{topic}:*", latest=True, after=ready.id), Ready)
    assert (type(deleted), deleted.topic, message.value) == (Deleted, a, 6)


def test_a_loop_that_gets_the_latest_values_late_skips_to_the_newest(client, topic, monkeypatch):
    events = client.subscribe(topic, latest=True)
    assert [type(next(events)) for _ in range(2)] == [Reset, Ready]
    client.publish_batch(topic, [1, 2, 3, 4])
    assert next(events).value == 1

    monkeypatch.setattr(_latest, "LATE", -1)
    assert values(take_until(events, Ready)) == [4]


def test_expired_messages_are_a_gap(client, node, topic):
    node.request("POST", "/topics", {"name": topic, "retention": {"maxMessages": 1}})
    first, _, third = client.publish_batch(topic, [1, 2, 3])
    gap, message, _ = take_until(client.subscribe(topic, after=first.id), Ready)
    assert gap == Gap(id=gap.id, requested=first.id, first_available=third.id, reason="retention", topics=(topic,))
    assert message.value == 3


def part(text, place, **headers):
    return NewMessage(text, headers={"repl.part": place, **headers})


def test_parts_are_joined_for_each_topic_whatever_lies_between_them(client, topic):
    a, b, json = f"{topic}:a", f"{topic}:b", {"repl.json": "true"}
    client.publish_batch(a, [part("left by a writer that died", "1/2"), part("[1,", "1/2", **json)])
    client.publish_all([(b, part("[3,", "1/2")), (a, "plain"), (a, part("2]", "2/2", **json)), (b, part("4]", "2/2"))])
    client.publish_batch(a, [part("no part", "3/2")])
    *messages, _ = take_until(client.subscribe(a, b, after="earliest"), Ready)
    assert [message.value for message in messages] == ["plain", [1, 2], "[3,4]", "no part"]


@pytest.mark.parametrize(
    "parts",
    [
        [part("b", "2/3"), part("c", "3/3")],
        [part("a", "1/3"), part("c", "3/3")],
        [part("a", "1/3"), part("b", "2/2")],
        [part("[", "1/1", **{"repl.json": "true"})],
    ],
    ids=["no first", "a hole", "of two pieces", "no JSON"],
)
def test_a_piece_that_cannot_be_joined_is_a_gap(client, topic, caplog, parts):
    client.publish_batch(topic, [*parts, "next"])
    gap, message, _ = take_until(client.subscribe(topic, after="earliest"), Ready)
    assert (type(gap), gap.topics, message.value) == (Gap, (topic,), "next")
    assert caplog.text.count("piece-incomplete") == 1


def test_a_worker_that_saves_its_cursor_between_parts_gets_the_piece(client, topic):
    client.publish_batch(topic, ["first", part("a", "1/2")])
    events = client.subscribe(topic, after="earliest")
    _, ready = take_until(events, Ready)
    client.publish_batch(topic, [part("b", "2/2")])
    assert next(events).value == next(client.subscribe(topic, after=ready.id)).value == "ab"


def test_a_subscription_outlives_its_topic(client, node, topic):
    client.publish(topic, "old")
    events = client.subscribe(topic)
    take_until(events, Ready)
    node.request("DELETE", f"/topics/{topic}")
    assert take_until(events, Deleted)[-1].topic == topic
    client.publish(topic, "new")
    assert take_until(events, Message)[-1].seq == 1


def test_a_subscription_to_one_topic_ends_with_it(client, topic):
    client.publish(topic, 1)
    last = client.publish(topic, 2, end=True)
    *messages, end = client.subscribe(topic, after="earliest")
    assert (values(messages), end) == ([1, 2], Ended(id=last.id, topic=topic))
    assert [type(event) for event in client.subscribe(topic)] == [Ended]


def test_a_subscription_to_more_reports_an_end_once_and_goes_on(client, topic):
    client.publish(topic, 1, end=True)
    events = take_until(client.subscribe(topic, f"{topic}:other", after="earliest"), Ready)
    assert [type(event) for event in events] == [Message, Ended, Ready]


def test_a_refusal_ends_a_subscription(client):
    with pytest.raises(RefusedError, match="invalid-pattern"):
        next(client.subscribe(match="**:a"))


def test_a_subscription_survives_what_is_no_broker(connect, node, topic):
    faults = [("text/html", b"Welcome"), ("text/event-stream", b"id: 1\ndata: {}\n\n"), ("text/event-stream", b":\n")]

    def replace(response):
        if faults:
            response.headers["Content-Type"], content = faults.pop()
            response.stream = httpx.ByteStream(content)

    assert isinstance(next(connect(node.url, replace).subscribe(topic)), Ready)


def test_a_history_that_the_node_cuts_is_resumed(connect, start, topic):
    client = connect(start("--replay-bytes-max", "64KiB").url)
    sent = [f"{n:01000}" for n in range(100)]
    client.publish_batch(topic, sent)
    assert values(take_until(client.subscribe(topic, after="earliest"), Ready)) == sent


def test_leaving_the_loop_closes_the_stream(node, topic):
    def subscribers():
        return node.request("GET", f"/topics/{topic}")["subscribers"]

    with Blocking(node.url) as client:
        client.publish(topic, 1)
        for _ in client.subscribe(topic):
            # A stream that was slow to open is replaced, and the node may still count it.
            until(lambda: subscribers() == 1)
            break
        until(lambda: subscribers() == 0)


def test_the_blocking_client_works_where_an_event_loop_runs(node, topic):
    async def notebook():
        with Blocking(node.url) as client:
            client.pipe(topic, [1])
            return values(client.subscribe(topic, after="earliest"))

    assert asyncio.run(notebook()) == [1, None]


def test_a_huge_number_blocks_nothing(client, node, topic):
    headers = {"Content-Type": "application/json"}
    httpx.post(
        f"{node.url}/topics/{topic}",
        content=f'{{"value":{10**4000}{"0" * 1000}}}',
        headers=headers,
        trust_env=False,
        timeout=None,
    )
    assert next(client.subscribe([topic], after="earliest")).value == 10**5000


def test_publishes_reuse_a_connection_however_many_streams_are_open(node, topic, monkeypatch):
    def count(chunks):
        connections.append(chunks)
        return chunks

    monkeypatch.setattr(_pools, "LIMITS", httpx.Limits(max_connections=None, max_keepalive_connections=1))
    connections = []
    with link(node, count) as url, Client(url, **PATIENT) as client:
        events = client.subscribe(topic, after="earliest")
        take_until(events, Ready)
        for number in range(3):
            client.publish(topic, number)
    assert len(connections) == 2


@pytest.mark.parametrize(("version", "is_borrowed"), [(1, True), (2, True), (2, False)])
def test_a_stalled_loop_holds_up_no_other_subscription(start, version, is_borrowed):
    node = start("--max-bytes", "100MB")
    # More than the 16 MiB of httpcore's flow control window for a whole HTTP/2 connection.
    batches, batch = 20, ["x" * 50_000] * 20

    with (
        httpx.Client(http1=version == 1, http2=version == 2, trust_env=False) as http,
        Client(node.url, http=http if is_borrowed else lambda: http, **PATIENT) as client,
    ):
        stalled, other = client.subscribe("jobs"), client.subscribe("jobs")
        take_until(stalled, Ready)
        take_until(other, Ready)

        for _ in range(batches):
            client.publish_batch("jobs", batch, patience=WAIT)
            assert values(islice(other, len(batch))) == batch

        count = batches * len(batch)
        assert [message.seq for message in islice(stalled, count)] == list(range(1, count + 1))
