"""Concurrent publishes, each to a topic of its own, beside the clients of NATS."""

from argparse import Namespace
from collections.abc import Iterator

from servers import Nats, Node, storing

from bench import Bench, Row, Worker, alternate, value_of

# The peer, the publishes of a trial, the required ratio for 1,000 topics, and the goal.
PLANS = {"typescript": ("nats.js", 5000, 1, 0.5), "python": ("nats-py", 2000, 3, 1)}


def run(options: Namespace) -> Iterator[Row]:
    for language in options.languages:
        peer, count, *targets = PLANS[language]
        for topics in [100, 1000]:
            with Bench(options) as bench:
                node, nats = Node(bench), Nats(bench).add_stream()
                settings = {"topics": topics, "bursts": count // topics, "value": value_of(100)}
                worker = Worker(bench, language, "many-topics", side="repl", url=node.url, **settings)
                other = Worker(bench, language, "many-topics", side="nats", url=nats.url, **settings)
                ours, theirs = alternate(storing(worker, node, count), storing(other, nats, count))
                connections = most_connections(worker, node)

            name = f"{language}: {topics:,} concurrent publishes,"
            yield Row(f"{name} each, µs", ours["cpu"], theirs["cpu"], peer, *(targets if topics == 1000 else []))
            yield Row(f"{name} connections", connections, 1, peer)


def most_connections(worker: Worker, node: Node) -> float:
    """Samples the node's open connections in an extra trial, since the sampling would disturb a timed one."""
    samples = []

    def sample() -> None:
        while not samples or not worker.has_answered(0.005):
            # One connection is that of this request.
            samples.append(node.metric("repl_http_connections") - 1)

    worker.trial("connections", sample)
    return max(samples)
