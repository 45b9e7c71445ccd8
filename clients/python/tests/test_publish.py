import enum
import pickle
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from email.utils import formatdate
from uuid import UUID

import httpx
import pydantic
import pytest
from django.core.serializers.json import DjangoJSONEncoder
from django.utils.functional import lazystr
from nodes import free_ports, problem
from repl_broker import Client, NewMessage, RefusedError, ReplError, UnavailableError


def test_a_message_is_stored_with_all_its_members(client, node, topic):
    acknowledgement = client.publish(topic, {"text": "é\n"}, type="note", headers={"a": "b"}, end=True)
    [stored] = node.messages(topic)
    expected = {"value": {"text": "é\n"}, "type": "note", "headers": {"a": "b"}, "end": True, "id": acknowledgement.id}
    assert stored.items() >= expected.items()
    assert (acknowledgement.seq, acknowledgement.repeated) == (1, False)


class State(enum.Enum):
    PAID = "paid"


@dataclass
class Item:
    price: Decimal


class Order(pydantic.BaseModel):
    paid_on: date = pydantic.Field(alias="paidOn")
    items: list[Item]


def test_the_types_of_a_backend_are_published_as_json(client, node, topic):
    id = UUID(int=42)
    values = [
        ({id: (id,), State.PAID: State.PAID}, {str(id): [str(id)], "paid": "paid"}),
        ({1: Report(figures={2: None})}, {"1": {"figures": {"2": None}}}),
        (datetime(2026, 1, 2, 3, 4, 5, 6, UTC), "2026-01-02T03:04:05.000006+00:00"),
        (datetime(2026, 1, 2, 3, 4).time(), "03:04:00"),
        ([timedelta(days=1), timedelta(seconds=-1.5)], ["PT86400S", "-PT1.5S"]),
        (Item(Decimal("19.90")), {"price": "19.90"}),
        (Order(paidOn=date(2026, 1, 2), items=[Item(Decimal(1))]), {"paidOn": "2026-01-02", "items": [{"price": "1"}]}),
    ]
    given, expected = (list(each) for each in zip(*values, strict=True))
    client.publish_batch(topic, given)
    client.publish_all((topic, value) for value in given)
    client.pipe(topic, given)
    assert node.values(topic) == [*expected * 3, None]


class Report(pydantic.BaseModel):
    figures: dict


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ([float("inf")], "JSON"),
        (Report(figures={1: [float("nan")]}), "JSON has no nan"),
        (Report(figures={1: "a", "1": "b"}), "two keys"),
        ({1: "a", "1": "b"}, "two keys"),
        ({State.PAID: "a", "paid": "b"}, "two keys"),
        ({None: 1}, "no keys of type NoneType"),
        ({True: 1}, "no keys of type bool"),
        ({(1, 2): 1}, "no keys of type tuple"),
        (NewMessage(1, key="once"), "publish_batch"),
        ([NewMessage(1)], "publish_batch"),
    ],
    ids=str,
)
def test_a_value_that_would_be_stored_as_something_else_is_not_sent(connect, node, topic, value, error):
    responses = []
    client = connect(node.url, responses.append)
    with pytest.raises((TypeError, ValueError), match=error):
        client.publish(topic, value)
    with pytest.raises((TypeError, ValueError), match=error):
        client.publish_all([(topic, 1), (topic, NewMessage(value))])
    assert responses == []


def test_an_encoder_is_asked_first(connect, node, topic):
    def encoder(value):
        if isinstance(value, Decimal):
            return float(value)
        raise TypeError

    connect(node.url, encoder=encoder).publish(topic, [Item(Decimal("1.5")), State.PAID])
    connect(node.url, encoder=DjangoJSONEncoder).publish(topic, [lazystr("late"), timedelta(1), State.PAID])
    assert node.values(topic) == [[{"price": 1.5}, "paid"], ["late", "P1DT00H00M00S", "paid"]]
    with pytest.raises(TypeError, match="encoder"):
        connect(node.url).publish(topic, lazystr("late"))


def test_any_name_reaches_its_topic(client, topic):
    name = f"{topic}/../?a=%20 #é+&"
    client.publish(name, 1)
    assert next(client.subscribe(name, tail=1)).topic == name


def test_a_key_is_stored_once(client, node, topic):
    first, second = (client.publish(topic, None, key="é") for _ in range(2))
    assert (second.id, second.repeated) == (first.id, True)
    assert node.values(topic) == [None]


def test_a_batch_is_stored_in_order_or_not_at_all(client, node, topic):
    assert client.publish_batch(topic, []) == []
    assert [each.seq for each in client.publish_batch(topic, [1, NewMessage(2, key="two"), [3]])] == [1, 2, 3]
    with pytest.raises(RefusedError) as refusal:
        client.publish_batch(topic, [4, NewMessage(5, key="two")])
    assert (refusal.value.code, refusal.value.status, refusal.value.problem["line"]) == ("key-reused", 422, 2)
    assert node.values(topic) == [1, 2, [3]]


def test_messages_for_many_topics_are_stored_together_or_not_at_all(client, node, topic):
    other = f"{topic}:other"
    assert client.publish_all([]) == []
    acknowledgements = client.publish_all([(topic, 1), (other, NewMessage(2, type="last", end=True)), (topic, [3])])
    assert [each.seq for each in acknowledgements] == [1, 1, 2]
    with pytest.raises(RefusedError, match="topic-ended") as refusal:
        client.publish_all({topic: 4, other: 5}.items())
    assert (refusal.value.problem["line"], refusal.value.problem["topic"]) == (2, other)
    assert (node.values(topic), node.messages(other)[0]["type"]) == ([1, [3]], "last")


def test_too_much_for_many_topics_is_not_split(client, node, topic):
    with pytest.raises(ValueError, match="at most 1000 messages, not 1001"):
        client.publish_all((topic, n) for n in range(1001))
    with pytest.raises(ValueError, match="at most 4194304 bytes"):
        client.publish_all([(topic, "é" * 21_000)] * 100)
    assert client.publish_all((topic, n) for n in range(1000))[-1].seq == 1000


@pytest.mark.parametrize("values", [["x" * 2**22], ["x" * 1_000] * 5_000], ids=["message", "batch"])
def test_what_no_node_takes_is_too_large_and_is_not_sent(connect, node, topic, values):
    responses = []
    client = connect(node.url, responses.append)
    with pytest.raises(RefusedError, match=r"^too-large: .* 4194304 bytes") as refusal:
        client.publish_batch(topic, values)
    assert (refusal.value.status, refusal.value.problem["maxBytes"], responses) == (413, 2**22, [])
    assert client.publish(topic, 1).seq == 1


def test_a_url_that_no_node_takes_is_refused(client):
    with pytest.raises(RefusedError, match="^url-too-long"):
        client.publish("x" * 70_000, 1)
    with pytest.raises(RefusedError, match="^url-too-long"):
        next(client.subscribe(f"{n}:{'é' * 120}" for n in range(200)))


@pytest.mark.parametrize("messages", [{"ab": 1}, [{"topic": "news", "value": 1}], [(None, 1)]])
def test_messages_for_many_topics_must_be_pairs(client, messages):
    with pytest.raises(TypeError, match="pairs"):
        client.publish_all(messages)


def test_a_publish_whose_response_is_lost_is_repeated_with_its_age(connect, node, topic):
    queries = []

    def lose_two(response):
        queries.append(list(response.request.url.params))
        if len(queries) <= 2:
            raise httpx.ReadError("lost")

    assert connect(node.url, lose_two).publish(topic, 1).repeated
    assert queries == [[], ["ageMs"], ["ageMs"]]
    assert node.values(topic) == [1]


def test_a_retry_after_the_machine_has_slept_is_not_stored_twice(connect, node, topic, monkeypatch):
    def delete_and_sleep(response):
        if response.is_success:
            node.request("DELETE", f"/topics/{topic}")
            woken = time.time() + 3600
            monkeypatch.setattr(time, "time", lambda: woken)
            raise httpx.ReadError("lost")

    with pytest.raises(RefusedError, match="key-forgotten"):
        connect(node.url, delete_and_sleep).publish(topic, 1, patience=7200)


def test_nodes_that_are_down_are_passed_over(connect, node, topic):
    connect([f"http://127.0.0.1:{free_ports()}", node.url + "/", f"http://127.0.0.1:{free_ports()}"]).publish(topic, 1)
    assert node.values(topic) == [1]


def test_without_a_node_patience_runs_out(connect):
    with pytest.raises(UnavailableError, match="unreachable") as failure:
        connect(f"http://127.0.0.1:{free_ports()}").publish("news", 1, patience=2)
    assert isinstance(failure.value.__cause__, httpx.ConnectError)


def test_a_rate_limit_is_waited_out(connect, start, topic):
    client = connect(start("--max-publish-rate", "10").url)
    client.publish_batch(topic, range(100))
    assert client.publish_batch(topic, range(5))[-1].seq == 105


@pytest.mark.parametrize("method", ["publish_batch", "pipe"])
def test_a_debt_that_outlasts_idempotency_keys_is_waited_out_by_default(node, topic, monkeypatch, method):
    refusals, slept, now = 2, 0, time.time

    def sleep(seconds):
        nonlocal slept
        slept += seconds

    def limit(request):
        nonlocal refusals
        if (refusals := refusals - 1) < 0:
            return httpx.request(request.method, request.url, headers=request.headers, content=request.content)
        return httpx.Response(429, headers={"Retry-After": "1000"}, json=problem("publish-rate"))

    monkeypatch.setattr(time, "sleep", sleep)
    monkeypatch.setattr(time, "time", lambda: now() + slept)
    with Client(node.url, http=httpx.Client(transport=httpx.MockTransport(limit))) as client:
        getattr(client, method)(topic, [1, 2])
        assert node.values(topic)[:2] == [1, 2]
        refusals = 1
        with pytest.raises(UnavailableError, match="publish-rate"):
            getattr(client, method)(topic + "-2", [1], patience=600)


def test_the_wait_for_a_retry_ends_while_an_application_has_frozen_the_clocks(node, topic, monkeypatch):
    slept = []

    def sleep(seconds):
        slept.append(seconds)
        assert sum(slept) < 10

    def limit(request):
        if slept:
            return httpx.request(request.method, request.url, headers=request.headers, content=request.content)
        return httpx.Response(429, headers={"Retry-After": "1"}, json=problem("publish-rate"))

    with monkeypatch.context() as patch:
        patch.setattr(time, "sleep", sleep)
        patch.setattr(time, "time", lambda: 0)
        patch.setattr(time, "monotonic", lambda: 0)
        with Client(node.url, http=httpx.Client(transport=httpx.MockTransport(limit))) as client:
            client.publish(topic, 1)
    assert node.values(topic) == [1]


def answering(response):
    """A client of something that always gives this response."""
    return Client("http://broker.invalid", http=httpx.Client(transport=httpx.MockTransport(lambda _: response)))


@pytest.mark.parametrize(
    ("response", "kind", "code"),
    [
        (httpx.Response(503, json=problem("no-leader")), UnavailableError, "no-leader"),
        (httpx.Response(502, text="<h1>Bad Gateway"), UnavailableError, "status-502"),
        (httpx.Response(302, headers={"Location": "/portal"}), UnavailableError, "not-a-broker"),
        (httpx.Response(200, json=["Welcome"]), UnavailableError, "not-a-broker"),
        (httpx.Response(507, json=problem("storage-full")), RefusedError, "storage-full"),
        (httpx.Response(507, json={"code": "storage-full"}), UnavailableError, "storage-full"),
        (httpx.Response(413, json=[]), RefusedError, "status-413"),
    ],
)
def test_an_error_says_whether_to_retry_also_in_another_process(response, kind, code):
    with pytest.raises(kind) as failure:
        answering(response).publish("news", 1, patience=0)
    copy = pickle.loads(pickle.dumps(failure.value))
    assert (type(copy), copy.code, str(copy)) == (kind, code, str(failure.value))


def test_a_wrong_path_in_the_url_is_reported_as_an_unknown_route(connect, node):
    with pytest.raises(RefusedError, match="^route-not-found"):
        connect(f"{node.url}/wrong").publish_all([("news", 1)])


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize(
    "retry_after", ["86400", formatdate(time.time() + 86400, usegmt=True)], ids=["seconds", "date"]
)
def test_no_retry_comes_before_retry_after(status, retry_after):
    with pytest.raises(UnavailableError) as failure:
        answering(httpx.Response(status, headers={"Retry-After": retry_after})).publish("news", 1, patience=3600)
    assert failure.value.retry_after > 3600


def test_mistakes_are_not_retried(connect, client):
    for url in [[], "127.0.0.1:1"]:
        with pytest.raises(ValueError, match="http://"):
            connect(url)
    with pytest.raises(ValueError, match="JSON"):
        client.publish("news", float("nan"))


def test_a_closed_client_says_so(node):
    client = Client(node.url)
    client.close()
    with pytest.raises(ReplError, match="closed"):
        client.publish("news", 1)


def test_a_node_on_this_machine_is_not_reached_through_a_proxy(node, topic, monkeypatch):
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{free_ports()}")
    monkeypatch.setenv("no_proxy", "")
    with Client(node.url) as client:
        client.publish(topic, 1)


@pytest.mark.parametrize("value", ["hello", bytearray(1), {"a": 1}, Order(paidOn=date.min, items=[])])
def test_one_value_is_no_batch(client, topic, value):
    with pytest.raises(TypeError, match="a list of values"):
        client.publish_batch(topic, value)


def test_a_malformed_token_is_not_quoted(connect, node, topic):
    with pytest.raises(ValueError, match="line break") as refusal:
        connect(node.url, token="secret\ntail").publish(topic, 1)
    assert "secret" not in str(refusal.value)
