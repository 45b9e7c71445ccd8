from concurrent.futures import ThreadPoolExecutor

import httpx
from adapters import take_until
from nodes import WAIT, until
from repl_broker import Message, Ready


class Watcher:
    """Knows which node has last served a client."""

    def __init__(self, nodes):
        self._nodes = {node.port: node for node in nodes}
        self.node = None

    def __call__(self, response):
        if response.is_success:
            self.node = self._nodes[response.url.port]


def leader_of(nodes):
    cluster = nodes[0].request("GET", "/cluster")
    urls = {each["id"]: each["clientUrl"] for each in cluster["nodes"]}
    return next((node for node in nodes if node.url == urls.get(cluster["leader"])), None)


def test_every_piece_arrives_once_and_in_order_while_nodes_are_killed(connect, cluster, topic):
    urls, writing, reading = [node.url for node in cluster], Watcher(cluster), Watcher(cluster)
    writer, reader = connect(urls, writing), connect(urls, reading)
    received = []

    def pieces():
        victims = [lambda: writing.node, lambda: reading.node, lambda: leader_of(cluster)]
        for index, victim in enumerate(victims):
            numbers = range(100 * index, 100 * index + 100)
            yield from numbers[:50]
            node = until(victim)
            node.kill()
            yield from numbers[50:]
            until(lambda last=numbers[-1]: last in received)
            node.start()

    with ThreadPoolExecutor() as threads:
        result = threads.submit(writer.pipe, topic, pieces())
        for event in reader.subscribe(topic, after="earliest"):
            if isinstance(event, Message):
                received.append(event.value)
    assert received == [*range(300), None]
    assert not result.result().stopped


def test_messages_for_many_topics_are_stored_once_though_the_leader_dies_with_its_response(connect, cluster):
    leader, queries = until(lambda: leader_of(cluster)), []

    def kill_and_lose_the_first(response):
        if response.is_success:
            queries.append(list(response.request.url.params))
            if len(queries) == 1:
                leader.kill()
                raise httpx.ReadError("lost")

    client = connect([node.url for node in cluster], kill_and_lose_the_first)
    acknowledgements = client.publish_all([("a", 1), ("b", 2), ("a", 3)], patience=WAIT)
    assert [(each.seq, each.repeated) for each in acknowledgements] == [(1, True), (1, True), (2, True)]
    assert queries[-1] == ["ageMs"]
    assert [each.seq for each in client.publish_all([("a", 4), ("b", 5)], patience=WAIT)] == [3, 2]


def test_a_stream_that_is_told_to_retry_later_moves_alone(connect, node, topic, monkeypatch):
    def refuse_streams(response):
        hosts.append(response.url.host)
        if (response.url.host, response.url.path) == ("127.0.0.1", "/sse"):
            response.stream = httpx.ByteStream(b"retry: 43200000\n\n")

    monkeypatch.setattr("random.shuffle", lambda _: None)
    hosts, client = [], connect([node.url, f"http://localhost:{node.port}"], refuse_streams)
    take_until(client.subscribe(topic), Ready)
    client.publish(topic, 1, patience=WAIT)
    assert (hosts[0], *hosts[-2:]) == ("127.0.0.1", "localhost", "127.0.0.1")


def test_a_stream_leaves_a_node_that_falls_silent_or_stops(connect, cluster, topic):
    urls, reading = [node.url for node in cluster], Watcher(cluster)
    # The nodes send heartbeats less often, so this reader also leaves some that work. That must do no harm.
    events = connect(urls, reading, keep_alive=0.5).subscribe(topic)
    take_until(events, Ready)
    frozen = reading.node
    frozen.freeze()
    writer = connect([url for url in urls if url != frozen.url])
    writer.publish(topic, 1, patience=WAIT)
    assert take_until(events, Message)[-1].value == 1
    frozen.kill()
    frozen.start()

    events = connect(urls, reading).subscribe(topic)
    take_until(events, Ready)
    stopped = reading.node
    stopped.stop()
    take_until(events, Ready)
    assert reading.node is not stopped
