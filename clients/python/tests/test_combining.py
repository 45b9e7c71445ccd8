"""Concurrent calls for different topics are combined into one request, and stay independent."""

import asyncio
import gc
import itertools
import json
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from adapters import PATIENT, Blocking
from nodes import PROGRAM, WAIT, forward, http, problem
from repl_broker import AsyncClient, PipeResult, _combining, _permits, sign_token
from repl_broker.testing import start_broker

COMBINED = "/publishes"
NDJSON = {"Content-Type": "application/x-ndjson"}


class Proxy:
    """Records the requests of a client, and passes them to `through`, which may be a coroutine function."""

    def __init__(self, through=forward):
        self._through = through
        self.requests = []

    @property
    def paths(self):
        return [request.url.path for request in self.requests]

    def client(self, url, **options):
        return AsyncClient(url, http=httpx.AsyncClient(transport=httpx.MockTransport(self._pass)), **PATIENT | options)

    def run(self, url, *bursts, **options):
        """Starts the calls that each burst returns at once. Returns the results and errors of the last burst."""

        async def main():
            async with self.client(url, **options) as client:
                return [await asyncio.gather(*burst(client), return_exceptions=True) for burst in bursts][-1]

        return asyncio.run(main())

    async def _pass(self, request):
        self.requests.append(request)
        response = self._through(request)
        return await response if asyncio.iscoroutine(response) else response


def publishes(names, value=1, patience=WAIT):
    return lambda client: [client.publish(name, value, patience=patience) for name in names]


def outcomes(results):
    return [result.code if isinstance(result, Exception) else result.seq for result in results]


def without_the_route(request):
    return httpx.Response(404, text="<h1>") if request.url.path == COMBINED else forward(request)


@pytest.fixture
def names(topic):
    return [f"{topic}:{n}" for n in range(3)]


@pytest.fixture(scope="module")
def guarded():
    """A node that needs tokens, and has only the topics `a`, `b`, `ended` and `secret`."""
    with start_broker(program=PROGRAM, args=["--publish-timeout=1m"]) as broker:
        headers = {"Authorization": f"Bearer {sign_token(broker.secret, service=True, manage='**')}"}
        for name in ["a", "b", "ended", "secret"]:
            http.post(f"{broker.url}/topics", json={"name": name}, headers=headers).raise_for_status()
        yield broker


def test_a_lone_publish_takes_the_route_of_its_topic(node, topic):
    proxy = Proxy()
    proxy.run(node.url, publishes([topic]))
    assert proxy.paths == [f"/topics/{topic}"]


@pytest.mark.parametrize(("count", "each"), [(3, [1] * 600), (40, ["é" * 30_000])], ids=["messages", "bytes"])
def test_a_burst_is_split_at_the_limits_of_a_request(node, topic, count, each):
    proxy, names = Proxy(), [f"{topic}:{n}" for n in range(count)]
    results = proxy.run(
        node.url, lambda client: [*publishes([topic])(client), *(client.publish_batch(name, each) for name in names)]
    )
    assert [result[-1].seq for result in results[1:]] == [len(each)] * count
    assert COMBINED in proxy.paths
    assert len(proxy.paths) == 3
    assert max(len(request.content) for request in proxy.requests) <= 1_000_000


def test_a_batch_that_is_too_large_to_be_combined_takes_the_route_of_its_topic(node, topic, names):
    def calls(client):
        return [*publishes(names)(client), client.publish_batch(topic, ["x" * 60_000] * 17)]

    proxy = Proxy()
    *small, large = proxy.run(node.url, calls)
    assert outcomes([*small, large[-1]]) == [1, 1, 1, 17]
    assert sorted(proxy.paths) == [COMBINED, f"/topics/{topic}"]


def test_each_topic_keeps_the_order_of_its_calls(node, names):
    def calls(client):
        for n in range(20):
            yield from (client.publish(name, n) for name in names)
            if n == 10:
                yield client.publish_all((name, "all") for name in names[:2])

    proxy = Proxy()
    proxy.run(node.url, publishes(names, "first"), calls)
    with_all = ["first", *range(11), "all", *range(11, 20)]
    assert [node.values(name) for name in names] == [with_all, with_all, ["first", *range(20)]]
    assert proxy.paths[0] == COMBINED


def test_a_topic_that_is_forbidden_missing_or_ended_fails_alone(guarded):
    names = ["a", "secret", "missing", "ended"]
    token = sign_token(guarded.secret, service=True, publish=["a", "missing", "ended"], subscribe="secret")
    proxy = Proxy()
    results = proxy.run(
        guarded.url, lambda client: [client.publish("ended", 1, end=True)], *[publishes(names)] * 2, token=token
    )
    assert outcomes(results) == [2, "forbidden", "topic-not-found", "topic-ended"]
    assert proxy.paths.count(COMBINED) == 2
    assert "/topics/a" not in proxy.paths


def test_an_invalid_token_is_renewed_for_the_whole_request(guarded):
    tokens = (sign_token(secret, service=True, publish="**") for secret in ["wrong" * 8, guarded.secret])
    proxy = Proxy()
    results = proxy.run(guarded.url, publishes(["b", "secret"]), token=lambda: next(tokens))
    assert outcomes(results) == [1, 1]
    assert proxy.paths == [COMBINED, COMBINED]


@pytest.mark.parametrize(("retry_after", "outcome"), [(0, 1), (86_400, "publish-rate")], ids=["briefly", "for long"])
def test_a_topic_that_must_wait_backs_off_alone(node, names, retry_after, outcome):
    def limit_the_first(request):
        if request.url.path != COMBINED:
            return forward(request)
        results = http.post(request.url, headers=NDJSON, content=request.content.partition(b"\n")[2]).json()["results"]
        limited = {"problem": problem("publish-rate", status=429), "retryAfter": retry_after}
        return httpx.Response(200, json={"results": [limited, *results]})

    proxy = Proxy(limit_the_first)
    assert outcomes(proxy.run(node.url, publishes(names))) == [outcome, 1, 1]
    retries = [request.url.raw_path.decode() for request in proxy.requests[1:]]
    assert retries == ([] if retry_after else [f"/topics/{names[0]}"])


def test_a_temporary_failure_of_the_whole_request_is_the_first_attempt_of_each_call(node, names):
    proxy = Proxy(lambda _: httpx.Response(503, headers={"Retry-After": "86400"}, json=problem("no-leader")))
    assert outcomes(proxy.run(node.url, publishes(names))) == ["no-leader"] * 3
    assert proxy.paths == [COMBINED]


@pytest.mark.parametrize("response", [None, httpx.Response(200, text="<h1>"), httpx.Response(504)], ids=str)
def test_a_lost_response_causes_no_duplicates(node, names, response):
    def lose(request):
        passed = forward(request)
        if request.url.path != COMBINED:
            return passed
        if response is None:
            raise httpx.ReadError("lost")
        return response

    proxy = Proxy(lose)
    assert [each.repeated for each in proxy.run(node.url, publishes(names))] == [True] * 3
    assert [list(request.url.params) for request in proxy.requests[1:]] == [["ageMs"]] * 3
    assert [node.values(name) for name in names] == [[1]] * 3


@pytest.mark.parametrize(("pause", "tries"), [(math.inf, 1), (0, 2)], ids=["during the pause", "after it"])
def test_a_gateway_may_know_only_the_routes_of_topics(node, names, monkeypatch, pause, tries):
    monkeypatch.setattr(_combining, "PAUSE_MIN", pause)
    proxy = Proxy(without_the_route)
    assert outcomes(proxy.run(node.url, *[publishes(names, patience=0)] * 2)) == [2] * 3
    assert proxy.paths.count(COMBINED) == tries
    assert len(proxy.paths) == tries + 6


def test_a_burst_that_cannot_be_combined_makes_few_requests_at_a_time(node, topic, monkeypatch):
    monkeypatch.setattr(_permits, "REQUESTS_MAX", 2)
    monkeypatch.setattr(_permits, "HOLD_MAX", WAIT)
    monkeypatch.setattr(_combining, "PAUSE_MIN", math.inf)
    active, counts = set(), []

    async def count(request):
        active.add(request)
        counts.append(len(active))
        response = await asyncio.to_thread(without_the_route, request)
        active.remove(request)
        return response

    burst = publishes([f"{topic}:{n}" for n in range(10)])
    assert outcomes(Proxy(count).run(node.url, burst, burst)) == [2] * 10
    assert max(counts) <= 2


def test_slow_topics_do_not_stall_a_burst_that_cannot_be_combined(node, names, monkeypatch):
    monkeypatch.setattr(_permits, "REQUESTS_MAX", 1)
    has_last_arrived = asyncio.Event()

    async def hold_until_last(request):
        if request.url.path.endswith(names[-1]):
            has_last_arrived.set()
        elif request.url.path != COMBINED:
            await has_last_arrived.wait()
        return without_the_route(request)

    assert outcomes(Proxy(hold_until_last).run(node.url, publishes(names, patience=0))) == [1, 1, 1]


def test_a_topic_that_is_no_text_fails_only_its_own_call(node, names):
    first, invalid, last = Proxy().run(node.url, publishes([names[0], 42, names[1]]))

    assert isinstance(invalid, TypeError)
    assert outcomes([first, last]) == [1, 1]


def test_a_combined_request_skips_a_node_that_refuses_the_connection(node, names):
    def refuse_first(request):
        if len(proxy.requests) == 1:
            raise httpx.ConnectError("refused")
        return forward(request)

    proxy = Proxy(refuse_first)
    urls = [node.url, node.url.replace("127.0.0.1", "localhost")]

    assert outcomes(proxy.run(urls, publishes(names))) == [1, 1, 1]
    assert proxy.paths == [COMBINED, COMBINED]


@contextmanager
def application():
    """The URL of an auth route that allows a user to publish only to the topic in the request's URL."""

    class Route(BaseHTTPRequestHandler):
        def do_GET(self):
            _, _, name = self.headers["X-Original-URI"].partition("/topics/")
            claims = {"sub": "ada", "exp": time.time() + 3_600, "repl": {"publish": [name or "lobby"]}}
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(claims).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Route) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def test_a_permission_check_may_read_the_topic_from_the_url(start, names, monkeypatch):
    def with_uri(request):
        request.headers["X-Original-URI"] = request.url.path
        return forward(request)

    monkeypatch.setattr(_combining, "PAUSE_MIN", math.inf)
    with application() as url:
        node, proxy = start("--auth-url", url, "--auth-header", "X-Original-URI"), Proxy(with_uri)
        assert outcomes(proxy.run(node.url, *[publishes(names)] * 2, token="session")) == [2] * 3
    assert proxy.paths.count(COMBINED) == 1


class Gate:
    """Holds requests until it is opened."""

    def __init__(self):
        self.is_reached, self.is_open = asyncio.Event(), asyncio.Event()

    async def __call__(self, request):
        self.is_reached.set()
        await self.is_open.wait()
        return forward(request)


@pytest.mark.parametrize("end", ["cancelled early", "cancelled in flight", "timed out"])
def test_the_end_of_the_first_call_does_not_affect_the_others(node, names, end):
    async def main():
        async with proxy.client(node.url) as client:
            first = asyncio.create_task(client.publish(names[0], 1, patience=0.2 if end == "timed out" else WAIT))
            others = asyncio.gather(*publishes(names[1:])(client))
            await (asyncio.sleep(0) if end == "cancelled early" else gate.is_reached.wait())
            if end != "timed out":
                first.cancel()

            await asyncio.wait([first])
            assert first.cancelled() or first.exception().code == "timeout"
            gate.is_open.set()
            return await others

    proxy = Proxy(gate := Gate())
    assert outcomes(asyncio.run(main())) == [1, 1]
    assert proxy.paths == [COMBINED]


def test_a_request_ends_when_all_of_its_calls_are_cancelled(node, names):
    async def main():
        async with Proxy(gate := Gate()).client(node.url) as client:
            tasks = [asyncio.create_task(call) for call in publishes(names)(client)]
            await gate.is_reached.wait()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


@pytest.mark.parametrize("iterations", range(1, 4))
def test_a_loop_that_is_closed_during_a_burst_holds_up_no_other(node, names, iterations):
    client = Proxy().client(node.url)
    with closing(asyncio.new_event_loop()) as loop:
        for call in publishes([f"{name}:left" for name in names], patience=math.inf)(client):
            loop.create_task(call)
        for _ in range(iterations):
            loop.stop()
            loop.run_forever()

    async def main(client):
        return await asyncio.gather(*publishes(names)(client))

    assert outcomes(asyncio.run(main(client))) == [1] * 3
    del client, loop, call
    gc.collect()


def test_combined_pipes_detect_a_second_writer(node, names):
    async def source():
        yield "mine"
        await is_answered.wait()

    def note(request):
        is_answered.set()
        return forward(request)

    # Only `writerSeq` shows this writer, as if its idempotency key had expired.
    node.request("POST", f"/topics/{names[0]}?writerSeq=1", {"value": "theirs", "key": "other"})
    is_answered, proxy = asyncio.Event(), Proxy(note)
    results = proxy.run(node.url, lambda client: [client.pipe(name, source()) for name in names])
    assert results == [PipeResult(stopped=True, reason="lost"), *[PipeResult(stopped=False)] * 2]
    assert [node.values(name) for name in names] == [["theirs"], ["mine", None], ["mine", None]]
    assert proxy.paths[0] == COMBINED


def test_pipes_in_threads_are_combined(node, names):
    def note(response):
        if response.url.path == COMBINED and len(response.request.content.splitlines()) == len(names):
            has_combined.set()

    def pipe(name):
        count = itertools.count()
        client.pipe(name, (next(count) for _ in range(999) if not has_combined.wait(0.02)))
        return [*range(next(count))], None

    has_combined = threading.Event()
    with Blocking(node.url, note) as client, ThreadPoolExecutor(len(names)) as threads:
        expected = list(threads.map(pipe, names))
    assert has_combined.is_set()
    assert [node.outcome(name) for name in names] == expected
