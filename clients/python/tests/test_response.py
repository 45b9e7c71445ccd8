import asyncio
import json
import re
from pathlib import Path

import httpx
import pytest
from django.conf import settings
from django.http import StreamingHttpResponse
from nodes import PROGRAM, WAIT, forward, free_ports, until
from repl_broker import AsyncClient, Client, NewMessage, sign_token
from repl_broker.testing import start_broker

CASES = json.loads((Path(__file__).parents[3] / "tests/answers/responses.json").read_text())


def values_of(body):
    return re.findall("^data: (.*)", b"".join(body).decode(), re.MULTILINE)


def read_until(body, text):
    next(chunk for chunk in body if text in chunk)


def subscribers(node, topic):
    return node.request("GET", f"/topics/{topic}")["subscribers"]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_a_case_of_all_clients(client, node, topic, case):
    node.request("POST", "/topics", {"name": topic, "retention": {"maxMessages": case.get("maxMessages", 10)}})
    ids = [node.request("POST", f"/topics/{topic}", message)["id"] for message in case["messages"]]

    def with_ids(text):
        return text and re.sub(r"#(\d)", lambda match: ids[int(match[1])], text)

    reply = client.response(topic, after=with_ids(case.get("after")))
    text = b"".join(reply.body).decode()
    assert reply.status == case.get("status", 200)
    if reply.status != 200:
        assert reply.headers == {"Content-Type": "application/problem+json"}
        assert json.loads(text)["status"] == reply.status
        return

    text = re.sub(r"(?<=\n\n)\n+|^\n+", "", re.sub("(?m)^:\n", "", text))
    body, *error_data = text.split("event: error\ndata: ")
    members, *repeated = [json.loads(data) for data in error_data] or [{}]
    error = members.pop("error", {})
    assert body == with_ids(case.get("body", ""))
    assert {name: error[name] for name in case.get("error", error)} == case.get("error", {})
    assert members == case.get("members", {})
    assert repeated == ([{"error": error}] if case.get("hasPlainError") else [])


def test_a_response_ends_after_an_id_that_lies_between_its_last_two_messages(client, topic):
    client.publish(topic, "a")
    between = client.publish(f"{topic}-other", "b").id
    client.publish(topic, None, end=True)
    assert values_of(client.response(topic, after=between).body) == []


def test_a_response_logs_what_the_token_function_raises_and_does_not_tell_the_reader(connect, node, topic, caplog):
    def token():
        raise OSError("password=1")

    reply = connect(node.url, token=token).response(topic, patience=0)
    assert (reply.status, json.loads(b"".join(reply.body))["detail"]) == (503, "The broker can't be reached.")
    assert "was interrupted" in caplog.text


def test_a_response_continues_on_another_node(connect, cluster, topic):
    client = connect([node.url for node in cluster])
    client.publish(topic, "a")
    body = client.response(topic, patience=WAIT).body
    read_until(body, b"data: a")

    next(node for node in cluster if node.request("GET", "/streams")["streams"]).kill()
    client.publish(topic, "b", end=True, patience=WAIT)
    assert values_of(body) == ["b"]


def test_a_cut_that_looks_like_the_end_is_resumed(node, topic):
    def truncate(request):
        response = forward(request)
        if request.url.path.endswith("/sse"):
            first_event = re.match(rb"(?s).*?(data: .\n\n|\Z)", response.content)[0]
            return httpx.Response(200, headers={"Content-Type": "text/event-stream"}, content=first_event)
        return response

    with Client(node.url, http=httpx.Client(transport=httpx.MockTransport(truncate))) as client:
        heartbeat = NewMessage("", headers={"repl.part": "1/2"})
        client.pipe(topic, [*"abc", heartbeat, heartbeat])
        assert values_of(client.response(topic, patience=WAIT).body) == ["a", "b", "c"]


def test_a_connection_that_breaks_after_the_final_event_loses_nothing(node, topic):
    def break_at_end(request):
        response = forward(request)

        def chunks():
            yield response.content
            raise httpx.ReadError("broken")

        is_stream = response.headers.get("Content-Type", "").startswith("text/event-stream")
        return (
            httpx.Response(200, headers={"Content-Type": "text/event-stream"}, content=chunks())
            if is_stream
            else response
        )

    with Client(node.url, http=httpx.Client(transport=httpx.MockTransport(break_at_end))) as client:
        client.publish(topic, "a", end=True)
        assert values_of(client.response(topic, patience=WAIT).body) == ["a"]


def test_a_response_continues_with_a_new_token(connect, topic):
    with start_broker(program=PROGRAM, args=["--auto-create"]) as broker:
        tokens = []

        def token():
            tokens.append(sign_token(broker.secret, subject=f"reader-{len(tokens)}", subscribe=topic))
            return tokens[-1]

        backend = connect(broker.url, token=sign_token(broker.secret, publish=topic, admin=True))
        backend.publish(topic, "a")
        body = connect(broker.url, token=token).response(topic, patience=WAIT).body
        read_until(body, b"data: a")

        backend.revoke(subject="reader-0")
        backend.publish(topic, "b", end=True)
        assert values_of(body) == ["b"]
        assert len(tokens) == 2


def test_an_outage_asks_the_reader_to_resume(connect, start, topic):
    node = start()
    node.request("POST", f"/topics/{topic}", {"value": {"type": "RUN_STARTED"}})
    body = connect(node.url).response(topic, patience=0).body
    read_until(body, b"RUN_STARTED")

    node.kill()
    [data] = map(json.loads, values_of(body))
    assert (list(data), data["error"]["code"]) == (["error"], "stream-interrupted")


def test_a_stream_that_cannot_open_has_the_status_of_the_failure(connect, topic):
    reply = connect(f"http://127.0.0.1:{free_ports()}").response(topic, patience=0)
    assert (reply.status, reply.headers) == (503, {"Content-Type": "application/problem+json"})


def test_a_writer_that_never_starts_is_reported(client, topic):
    client.set_policy(topic, auto_create=True, end_after_seconds=1)
    [_, data] = map(json.loads, values_of(client.response(topic).body))
    assert data["error"]["message"] == "Nothing was published."


@pytest.fixture
def django_response():
    if not settings.configured:
        settings.configure()
    return lambda reply: StreamingHttpResponse(reply.body, status=reply.status, headers=reply.headers)


@pytest.mark.parametrize("chunks", [0, 3])
def test_django_frees_the_connection_of_a_blocking_response(django_response, node, topic, chunks):
    with Client(node.url) as client:
        client.publish(topic, "a")
        response = django_response(client.response(topic))
        assert response["Content-Type"] == "text/event-stream"
        # A silent topic has heartbeats, at which a server notices that the page has left.
        assert all(next(response.streaming_content) for _ in range(chunks))
        assert subscribers(node, topic) == 1

        response.close()
        until(lambda: subscribers(node, topic) == 0)


def test_django_frees_the_connection_of_a_cancelled_response(django_response, node, topic):
    async def main():
        async with AsyncClient(node.url) as client:
            await client.publish(topic, "a")
            response = django_response(await client.response(topic))
            has_begun = asyncio.Event()

            async def send():
                async for _ in response:
                    has_begun.set()

            sending = asyncio.create_task(send())
            await has_begun.wait()
            assert subscribers(node, topic) == 1
            sending.cancel()
            await asyncio.to_thread(until, lambda: subscribers(node, topic) == 0)

    asyncio.run(main())
