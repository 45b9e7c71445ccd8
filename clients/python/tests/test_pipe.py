import functools
import itertools
import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from adapters import Blocking
from nodes import FAILED, WAIT, forward, http, until
from repl_broker import Client, NewMessage, PipeResult, RefusedError, ReplError, UnavailableError
from repl_broker._sse import Parser


@pytest.mark.parametrize("pieces", [range(2_500), ["x" * 59_000] * 80], ids=["many", "large"])
def test_pieces_arrive_in_order_and_once_although_responses_are_lost(connect, node, topic, pieces):
    responses = itertools.count()

    def lose_every_other(_):
        if next(responses) % 2 == 0:
            raise httpx.ReadError("lost")

    node.request("POST", "/topics", {"name": topic, "retention": {"maxMessages": 10_000}})
    assert not connect(node.url, lose_every_other).pipe(topic, pieces).stopped
    *messages, _ = connect(node.url).subscribe(topic, after="earliest")
    assert [message.value for message in messages] == [*pieces, None]


def test_a_piece_does_not_wait_for_the_next(client, node, topic):
    def source():
        yield 1
        until(lambda: node.values(topic))
        yield 2

    client.pipe(topic, source())
    assert node.outcome(topic) == ([1, 2], None)


def test_the_events_of_a_response_become_messages(client, node, topic):
    client.pipe(
        topic, client.provider_response([b": ping\n\nevent: delta\ndata: a\xe2\x80", b"\xa8b\n\ndata: c\ndata: d\n\n"])
    )
    stored = [(message.get("type"), message["value"]) for message in node.messages(topic)]
    assert stored == [("delta", "a\u2028b"), (None, "c\nd"), (None, None)]


CASES = json.loads((Path(__file__).parents[3] / "tests/answers/cases.json").read_text())


def parsed(stream):
    return [(event.type, event.data) for event in Parser().feed(stream)]


@pytest.fixture(scope="module")
def node_with_limit(start_for_session):
    return functools.cache(lambda size: start_for_session(*(["--message-bytes-max", size] if size else [])))


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_a_case_of_all_writers(connect, node_with_limit, topic, caplog, case):
    node = node_with_limit(case.get("messageBytesMax"))
    client = connect(node.url)
    text, count = case.get("fill", ("", 0))
    events = "".join(event.replace("…", text * count) + "\n\n" for event in case["events"]).encode()
    before = [dict(message) for message in case.get("before", [])]
    for message in before:
        query = f"?writerSeq={message.pop('writerSeq')}" if "writerSeq" in message else ""
        node.request("POST", f"/topics/{topic}{query}", message)
    source = client.provider_response([events, case.get("rest", "").encode()])
    pipe = functools.partial(client.pipe, topic, source, append=case.get("append", False))

    if case["outcome"] == "failed":
        with pytest.raises(ReplError, match=f"(?s)source-failed: .*{re.escape(case['cause'])}"):
            pipe()
    elif case["outcome"] == "whole":
        assert pipe() == PipeResult(stopped=False)
    elif "cause" in case:
        with pytest.raises(ReplError, match=case["cause"]):
            pipe()
    else:
        assert pipe() == PipeResult(stopped=True, reason=case["outcome"]) != PipeResult(stopped=True)
        assert node.values(topic) == [message["value"] for message in before]

    if "warning" in case or case["outcome"] == "whole":
        expected = [case["warning"]] if "warning" in case else []
        assert all(part in warning for part, warning in zip(expected, caplog.messages, strict=True))
    if case["outcome"] not in ("whole", "failed"):
        return

    read = parsed(http.get(f"{node.url}/topics/{topic}/sse?format=raw").content)
    if case["outcome"] == "failed":
        name, data = read.pop()
        assert name == "error"
        assert case["cause"] in json.loads(data)["error"]["message"]
    assert read == parsed(case["raw"].encode() if "raw" in case else events)[: case.get("read")]
    if "messages" in case:
        assert node.request("GET", f"/topics/{topic}")["messages"] == case["messages"]


def test_values_that_look_like_events_are_only_values(client, node, topic):
    values = [{"error": "none"}, {"choices": [{}]}, {"type": "start"}]
    client.pipe(topic, values)
    assert node.outcome(topic) == (values, None)


def test_encoded_events_are_parsed_only_on_request(client, node, topic):
    chunks = ["event: delta\nda", b"ta: \xc3", b"\xa4\n\n", "data: b\n\n"]
    client.pipe(topic, chunks, sse=True)
    assert [(each.get("type"), each["value"]) for each in node.messages(topic)[:-1]] == [("delta", "ä"), (None, "b")]

    client.pipe(f"{topic}-plain", chunks[-1:])
    assert node.outcome(f"{topic}-plain") == (chunks[-1:], None)
    with pytest.raises(TypeError, match="strings or bytes"):
        client.pipe(f"{topic}-objects", [{}], sse=True)


@pytest.mark.parametrize("sse", [False, True], ids=["values", "encoded"])
def test_a_run_of_ag_ui_fails_without_its_last_event(client, topic, sse):
    run = [{"type": "RUN_STARTED", "runId": "r"}, {"type": "TEXT_MESSAGE_CHUNK"}, {"type": "RUN_FINISHED"}]
    source = [f"data: {json.dumps(event)}\n\n" for event in run] if sse else run
    assert not client.pipe(topic, source, sse=sse).stopped
    with pytest.raises(ReplError, match="last event"):
        client.pipe(f"{topic}-cut", source[:2], sse=sse)


@pytest.mark.parametrize("kind", ["generator", "response"])
def test_a_value_that_is_a_stream_is_read_in_its_place(connect, node, topic, kind):
    client = connect(node.url, encoder=str)
    stream = (text for text in "bc") if kind == "generator" else client.provider_response([b"data: b\n\ndata: c\n\n"])
    client.pipe(topic, ["a", stream, ["d"]])
    assert node.outcome(topic) == (["a", "b", "c", ["d"]], None)


def test_of_several_writers_one_answer_stays(node, topic):
    def write(name):
        try:
            return client.pipe(topic, [*range(50), *(f"{name}{n}" for n in range(50))]).reason
        except ReplError as error:
            return error.code

    with Blocking(node.url) as client, ThreadPoolExecutor() as threads:
        results = dict(zip("abc", threads.map(write, "abc"), strict=True))
    [winner] = (name for name, reason in results.items() if reason not in ("lost", "topic-used"))
    assert node.outcome(topic) == ([*range(50), *(f"{winner}{n}" for n in range(50))], None)


@pytest.mark.parametrize("size", [70_000, 1_048_000, 1_100_000])
def test_a_large_value_is_stored_in_parts_with_keys_of_their_own(client, node, topic, size):
    value = {"text": "é" * (size // 2)}
    client.pipe(topic, [NewMessage(value, type="tool", headers={"a": "b"})])
    _, second, *_, last, _ = node.messages(topic)
    assert second["headers"] == {"a": "b", "repl.json": "true", "repl.part": f"2/{last['seq']}"}
    assert client.publish(topic, second["value"], type="tool", headers=second["headers"], key="piece-1.2").repeated

    whole = next(client.subscribe(topic, after="earliest"))
    assert (whole.id, whole.value, whole.type, whole.headers) == (last["id"], value, "tool", {"a": "b"})


def test_a_piece_that_the_nodes_take_is_not_split(connect, start, topic):
    node = start("--message-bytes-max", "1MiB")
    connect(node.url).pipe(topic, [1, "x" * 500_000])
    assert node.outcome(topic) == ([1, "x" * 500_000], None)


def test_an_answer_fails_if_its_parts_are_refused_too(node, topic):
    def proxy(request):
        return httpx.Response(413) if len(request.content) > 1_000 else forward(request)

    client = Client(node.url, http=httpx.Client(transport=httpx.MockTransport(proxy)))
    with client, pytest.raises(RefusedError, match="413"):
        client.pipe(topic, [1, "x" * 30_000, 2])
    assert node.outcome(topic) == ([1], FAILED)


def test_a_batch_is_halved_until_it_passes_a_proxy(node, topic):
    def proxy(request):
        return httpx.Response(413) if len(request.content) > 1_000 else forward(request)

    with Client(node.url, http=httpx.Client(transport=httpx.MockTransport(proxy))) as client:
        client.pipe(topic, range(200))
    assert node.outcome(topic) == ([*range(200)], None)


def test_pieces_that_may_be_stored_are_sent_again_before_the_failed_end(connect, node, topic):
    responses = itertools.count()

    def lose_the_first(_):
        if next(responses) == 0:
            raise httpx.ReadError("lost")

    with pytest.raises(UnavailableError):
        connect(node.url, lose_the_first).pipe(topic, [1], patience=0)
    assert node.outcome(topic) == ([1], FAILED)


@pytest.mark.parametrize("status", [401, 413])
def test_a_writer_does_not_lose_against_a_piece_whose_acknowledgement_it_has_missed(node, topic, status):
    def proxy(request):
        if (number := next(requests)) == 1:
            return httpx.Response(status)
        response = forward(request)
        if number == 0:
            raise httpx.ReadError("lost")
        return response

    requests, piece = itertools.count(), "x" * 30_000
    client = Client(node.url, http=httpx.Client(transport=httpx.MockTransport(proxy)))
    with client, pytest.raises(RefusedError, match=f"status-{status}"):
        client.pipe(topic, [piece])
    assert node.values(topic)[0] == piece
    if status == 401:
        assert node.outcome(topic) == ([piece], FAILED)


def test_the_refusal_of_a_provider_is_not_quoted(client, node, topic):
    response = client.provider_response([b"data: the key sk-123 is wrong\n\n"], status=401)
    with pytest.raises(ReplError, match="source-failed"):
        client.pipe(topic, response)
    assert node.outcome(topic) == ([], "source-failed: the response has the status 401")
    assert response.is_closed


def test_a_connection_to_a_provider_that_breaks_is_a_failure(client, node, topic):
    def serve(listener):
        with listener.accept()[0] as connection:
            connection.recv(65_536)
            connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n9\r\ndata: a\n\n\r\n")
            until(lambda: node.values(topic))

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(WAIT)
        threads.submit(serve, listener)
        with pytest.raises(ReplError, match="source-failed: the response can't be read"):
            client.pipe(topic, client.get(f"http://127.0.0.1:{listener.getsockname()[1]}"))
    assert node.outcome(topic) == (["a"], FAILED)


def test_what_the_source_raises_ends_the_topic_after_its_pieces(client, node, topic):
    def source():
        yield 1
        raise OSError("password=1")

    with pytest.raises(OSError, match="password=1"):
        client.pipe(topic, source())
    assert node.outcome(topic) == ([1], FAILED)


@pytest.mark.parametrize(
    ("piece", "kind"),
    [(NewMessage(3, type="repl.own"), RefusedError), ("x" * (2**24 + 1), ValueError), ({1j}, TypeError)],
    ids=["refused", "too large", "no JSON"],
)
def test_nothing_is_stored_after_a_piece_that_fails(client, node, topic, piece, kind):
    with pytest.raises(kind):
        client.pipe(topic, [1, 2, piece, 4])
    assert node.outcome(topic) == ([1, 2], FAILED)


def test_somebody_who_ends_the_topic_stops_an_endless_source(client, node, topic):
    closed = []

    def source():
        try:
            yield "first"
            until(lambda: node.values(topic))
            node.request("POST", f"/topics/{topic}", {"value": "stop", "end": True})
            yield from itertools.count()
        finally:
            closed.append(True)

    endless = source()
    result = client.pipe(topic, endless)
    assert (result.stopped, result.reason) == (True, None)
    assert closed
    assert node.values(topic) == ["first", "stop"]


@pytest.mark.parametrize("rest", [[2], []])
def test_a_pipe_notices_that_its_topic_was_deleted(client, node, topic, rest):
    def source():
        yield 1
        until(lambda: node.values(topic))
        node.request("DELETE", f"/topics/{topic}")
        yield from rest

    with pytest.raises(ReplError, match="topic-deleted"):
        client.pipe(topic, source())
    # Without another piece, only the acknowledgement of the final message shows it.
    assert node.outcome(topic) == (rest, FAILED if rest else None)


def test_a_source_that_meets_another_ended_topic_has_failed(client, node, topic):
    def source():
        yield 1
        raise RefusedError("topic-ended", "another one")

    with pytest.raises(RefusedError):
        client.pipe(topic, source())
    assert node.outcome(topic) == ([1], FAILED)
