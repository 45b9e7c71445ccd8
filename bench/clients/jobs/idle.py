"""An idle cluster of three, beside three NATS servers with JetStream."""

import time
from argparse import Namespace
from collections.abc import Iterator, Sequence

from servers import Nats, Node, free_port, get_json, until

from bench import Bench, Figures, Row, Side, alternate, cpu_us, expect


def run(options: Namespace) -> Iterator[Row]:
    for topics in [0, 5000]:
        with Bench(options) as bench:
            first = Node(bench, "--bootstrap")
            nodes = [first, *(Node(bench, "--join", first.addresses["peer"]) for _ in range(2))]
            for start in range(0, topics, 1000):
                first.client.publish_all((f"user:{n}", 0) for n in range(start, start + 1000))

            routes = [f"127.0.0.1:{free_port()}" for _ in range(3)]
            servers = [Nats(bench, routes[n:] + routes[:n]) for n in range(3)]
            if topics:
                servers[0].add_stream(replicas=3, subjects=topics)

            wait_for_clusters(nodes, servers, topics)
            ours, theirs = alternate(side_of(nodes), side_of(servers), warm_ups=1, trials=3)

        peer = "NATS, one stream" if topics else "NATS, no stream"
        yield Row(f"node: three idle nodes with {topics:,} topics, µs a second", ours["cpu"], theirs["cpu"], peer)


def wait_for_clusters(nodes: list[Node], servers: list[Nats], messages: int) -> None:
    def check() -> None:
        roles = sorted(node["role"] for node in get_json(f"{nodes[0].url}/cluster")["nodes"])
        expect(roles, ["follower", "follower", "leader"])
        expect([get_json(f"{server.monitor}/healthz")["status"] for server in servers], ["ok"] * 3)
        expect([server.stored() for server in nodes + servers], [messages] * 6)

    until(check)


def side_of(servers: Sequence[Node | Nats]) -> Side:
    processes = [server.process for server in servers]

    def idle(_: str) -> Figures:
        before = cpu_us(*processes)
        time.sleep(1)
        expect([process.poll() for process in processes], [None] * 3)
        return {"cpu": cpu_us(*processes) - before}

    return idle
