"""Publishes that are not awaited one by one, and how long they may take."""

import asyncio
import itertools
import logging
import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from adapters import PATIENT, Blocking
from nodes import WAIT, forward, problem
from repl_broker import AsyncClient, Client, NewMessage, RefusedError, ReplError, UnavailableError


def together(node, publishes, through=forward):
    """Starts all that `publishes` returns at once, behind a proxy. Returns their results and errors."""

    async def proxy(request):
        await asyncio.sleep(0)
        return through(request)

    async def main():
        http = httpx.AsyncClient(transport=httpx.MockTransport(proxy))
        async with AsyncClient(node.url, http=http, **PATIENT) as client:
            return await asyncio.gather(*publishes(client), return_exceptions=True)

    return asyncio.run(main())


def test_publishes_are_stored_in_the_order_of_the_calls_through_retries(node, topic):
    requests = itertools.count()

    def lose_some(request):
        number = next(requests) % 3
        response = forward(request) if number else None
        if number < 2:
            raise httpx.ReadError("lost")
        return response

    def publishes(client):
        yield from (client.publish(topic, number) for number in range(100))
        yield client.publish_all([(f"{topic}:other", 0), (topic, 100)])
        yield client.publish_batch(topic, [101, 102])
        yield client.publish(topic, 103, end=True)

    results = together(node, publishes, lose_some)
    assert node.values(topic) == [*range(104)]
    assert [each.seq for each in results[:100]] == [*range(1, 101)]
    assert next(requests) < 30


@pytest.mark.parametrize(("value", "kind"), [("x" * 70_000, RefusedError), (1j, TypeError)], ids=["refused", "no JSON"])
def test_a_failure_spares_later_publishes_but_not_the_end_behind_them(node, topic, value, kind):
    values = [0, 1, value, 3, "end"]
    results = together(node, lambda client: [client.publish(topic, each, end=each == "end") for each in values])
    assert [isinstance(each, kind) for each in results] == [False, False, True, False, True]
    assert node.values(topic) == [0, 1, 3]


OVERLAPS = {
    "one for all": lambda n: [f"order-{n}", "dashboard"],
    "none": lambda n: [f"order-{n}"],
    "a chain": lambda n: [n, n + 1],
    "any two": lambda n: random.Random(n).sample(range(12), 2),
}


@pytest.mark.parametrize("overlap", OVERLAPS)
def test_40_calls_at_once_take_two_round_trips(node, topic, overlap):
    """A request that begins after a response to round trip n is of round trip n + 1."""
    answered, trips = 0, []

    async def proxy(request):
        nonlocal answered
        trips.append(trip := answered + 1)
        # Responses come one by one, and the client reacts to each before the next.
        async with link:
            for _ in range(20):
                await asyncio.sleep(0)
            answered = max(answered, trip)
            return forward(request)

    async def call(client, n):
        names = [f"{topic}:{name}" for name in OVERLAPS[overlap](n)]
        if n % 5 == 4:
            return names[-1:], [await client.publish(names[-1], n)]
        return names, await client.publish_all((name, NewMessage(n, end="order" in name)) for name in names)

    async def main():
        async with AsyncClient(
            node.url, http=httpx.AsyncClient(transport=httpx.MockTransport(proxy)), **PATIENT
        ) as client:
            return await asyncio.gather(*(call(client, n) for n in range(40)))

    link, expected = asyncio.Lock(), {}
    for n, (names, acknowledgements) in enumerate(asyncio.run(main())):
        for name, acknowledgement in zip(names, acknowledgements, strict=True):
            expected.setdefault(name, []).append(n)
            assert (acknowledgement.seq, acknowledgement.repeated) == (len(expected[name]), False)
    assert {name: node.values(name) for name in expected} == expected
    assert max(trips) == (1 if overlap == "none" else 2)


def test_threads_that_share_topics_keep_their_order_through_retries(node, topic):
    def lose_some(_):
        if next(responses) % 7 == 0:
            raise httpx.ReadError("lost")

    def work(thread):
        calls = [random.Random(100 * thread + n).sample(names, 2) for n in range(15)]
        for n, pair in enumerate(calls):
            client.publish_all((name, [thread, n]) for name in pair)
        return calls

    responses, names = itertools.count(), [f"{topic}:{n}" for n in range(8)]
    with Blocking(node.url, lose_some) as client, ThreadPoolExecutor(8) as threads:
        calls = list(threads.map(work, range(8)))
    for name in names:
        expected = [[thread, n] for thread in range(8) for n, pair in enumerate(calls[thread]) if name in pair]
        assert sorted(node.values(name), key=lambda value: value[0]) == expected


def test_a_refused_call_stores_nothing_and_fails_no_other_of_its_batch(node, topic):
    def calls(client):
        for n in range(9):
            order = NewMessage("x" * 70_000 if n == 5 else n, end=True)
            yield client.publish_all([(topic, n), (f"{topic}:{n}", order)])

    results = together(node, calls)
    assert [n for n, result in enumerate(results) if isinstance(result, Exception)] == [5]
    assert (results[5].problem["line"], results[5].problem["topic"]) == (2, f"{topic}:5")
    assert node.values(topic) == [0, 1, 2, 3, 4, 6, 7, 8]


def test_a_call_that_may_not_create_its_topic_yet_fails_no_other_of_its_batch(node, topic):
    def limit(request):
        if b":new" not in request.content:
            return forward(request)
        return httpx.Response(429, headers={"Retry-After": "86400"}, json=problem("creation-rate", topic="new"))

    names = ["old", "old", "old", "new", "old"]
    calls = [[(topic, n), (f"{topic}:{name}", n)] for n, name in enumerate(names)]
    results = together(node, lambda client: [client.publish_all(call, patience=3_600) for call in calls], limit)
    assert results[3].code == "creation-rate"
    assert node.values(topic) == [0, 1, 2, 4]


def test_a_call_for_many_topics_does_not_wait_for_other_topics_of_its_queue(node, topic):
    a, b, c = (f"{topic}:{name}" for name in "abc")

    def limit(request):
        if b"limited" not in request.content:
            return forward(request)
        return httpx.Response(429, headers={"Retry-After": "3600"}, json=problem("creation-rate", topic=a))

    async def main():
        http = httpx.AsyncClient(transport=httpx.MockTransport(limit))
        async with AsyncClient(node.url, http=http, **PATIENT) as client:
            calls = [[(a, 1), (b, 1)], [(a, "limited")], [(a, 2)], [(b, 2), (c, 2)]]
            *_, last = [asyncio.create_task(client.publish_all(call, patience=86_400)) for call in calls]
            await asyncio.wait_for(last, WAIT)

    asyncio.run(main())
    assert [node.values(each) for each in (a, b, c)] == [[1], [1, 2], [2]]


def test_publishes_that_pass_a_proxy_alone_pass_it_together(node, topic):
    def limit(request):
        return httpx.Response(413) if len(request.content) > 200 else forward(request)

    together(node, lambda client: [client.publish(topic, number) for number in range(20)], limit)
    assert node.values(topic) == [*range(20)]


def test_the_next_publish_takes_over_from_one_that_is_cancelled(node, topic):
    async def main():
        async with AsyncClient(node.url, **PATIENT) as client:
            tasks = [asyncio.create_task(client.publish(topic, number, end=number == 2)) for number in range(3)]
            await asyncio.sleep(0)
            tasks[0].cancel()
            assert (await tasks[1]).seq == 1
            with pytest.raises(ReplError, match="cancelled"):
                await tasks[2]
            # Now the caller knows of the hole.
            await client.publish(topic, 3, end=True)

    asyncio.run(main())
    assert node.values(topic) == [1, 3]


def test_a_thread_does_not_overtake_one_that_retries(node, topic):
    has_failed, is_behind = threading.Event(), threading.Event()

    def fail_once(request):
        if has_failed.is_set():
            return forward(request)
        has_failed.set()
        is_behind.wait()
        return httpx.Response(503, headers={"Retry-After": "1"})

    def second():
        has_failed.wait()
        is_behind.set()
        client.publish(topic, 2)

    http = httpx.Client(transport=httpx.MockTransport(fail_once))
    with Client(node.url, http=http) as client, ThreadPoolExecutor() as threads:
        threads.submit(second)
        client.publish(topic, 1)
    assert node.values(topic) == [1, 2]


def test_a_publish_from_within_another_does_not_wait_for_it(node, topic):
    responses = itertools.count()
    with Blocking(node.url, lambda _: next(responses) or client.publish(topic, "inner")) as client:
        client.publish(topic, "outer")
    assert node.values(topic) == ["outer", "inner"]


def test_a_task_that_was_started_within_a_publish_keeps_the_order_after_it(node, topic):
    async def later():
        await is_done.wait()
        pieces = client.publish(topic, "x" * 70_000), client.publish(topic, "end", end=True)
        await asyncio.gather(*pieces, return_exceptions=True)

    async def main():
        await client.publish(topic, "first")
        is_done.set()
        await tasks[0]

    is_done, tasks = asyncio.Event(), []
    client = AsyncClient(node.url, token=lambda: tasks.append(asyncio.create_task(later())) or "", **PATIENT)
    asyncio.run(main())
    assert node.values(topic) == ["first"]


def test_a_logging_handler_publishes_although_httpx_logs_to_it(node, topic, caplog, monkeypatch):
    class Handler(logging.Handler):
        def emit(self, record):
            if record.name == "shop":
                client.publish(topic, record.getMessage())

    caplog.set_level(logging.INFO)
    with Blocking(node.url) as client, monkeypatch.context() as patch:
        patch.setattr(logging.root, "handlers", [Handler()])
        logging.getLogger("shop").info("paid")
    assert node.values(topic) == ["paid"]


# A node has half a day for each answer, so these would hang if only `timeout` counted.
ENDLESS = 43_200


@pytest.fixture
def hanging():
    """The URL of something that takes connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("method", ["publish_batch", "pipe"])
def test_patience_ends_the_wait_for_a_node_that_hangs(connect, hanging, method):
    with pytest.raises(UnavailableError, match="timeout"):
        getattr(connect(hanging, timeout=ENDLESS), method)("news", [1], patience=0.3)


def test_a_node_that_hangs_leaves_patience_for_the_next(connect, node, hanging, topic, monkeypatch):
    monkeypatch.setattr("random.shuffle", lambda _: None)
    connect([hanging, node.url], timeout=ENDLESS).publish(topic, 1, patience=8)
    assert node.values(topic) == [1]


def test_the_only_node_may_take_all_of_the_patience(connect, node, topic):
    responses = []
    connect(node.url, responses.append, timeout=ENDLESS).publish(topic, 1, patience=1_000)
    assert responses[0].request.extensions["timeout"]["read"] > 500


def test_patience_ends_a_request_that_no_timeout_of_httpx_ends():
    released = threading.Event()
    http = httpx.Client(transport=httpx.MockTransport(lambda _: released.wait()))
    with Client("http://broker.invalid", http=http) as client, pytest.raises(UnavailableError, match="timeout"):
        client.publish("news", 1, patience=0.1)
    released.set()


def test_patience_ends_the_wait_for_a_token_and_for_earlier_publishes(node):
    async def main():
        async with AsyncClient(node.url, token=asyncio.Event().wait) as client:
            with pytest.raises(UnavailableError, match="no-way"):
                await client.publish("news", 1, patience=2)
            first = asyncio.create_task(client.publish("news", 1, patience=ENDLESS))
            await asyncio.sleep(0)
            with pytest.raises(UnavailableError, match="timeout"):
                await client.publish("news", 2, patience=0.1)
            first.cancel()

    asyncio.run(main())
