"""Go: concurrent publishes, and reading them from a stream, beside nats.go."""

from argparse import Namespace
from collections.abc import Iterator

from servers import Nats, Node, storing

from bench import Bench, Figures, Row, Side, Worker, alternate, expect, value_of

RATIO_MAX = 2

# The size of a value, the concurrent publishes, and the messages of a trial.
INPUTS = [(100, 100, 10_000), (100, 1000, 10_000), (60_000, 100, 300)]


def run(options: Namespace) -> Iterator[Row]:
    if options.language not in (None, "go"):
        return

    for size, topics, count in INPUTS:
        with Bench(options) as bench:
            servers = {"repl": Node(bench), "nats": Nats(bench).add_stream()}
            settings = {"topics": topics, "count": count, "value": value_of(size)}
            publishers, readers = [], []
            for name, server in servers.items():
                publisher = Worker(bench, "go", "go", side=f"publish_{name}", url=server.url, **settings)
                reader = Worker(bench, "go", "go", side=f"read_{name}", url=server.url, **settings)
                publishers.append(storing(publisher, server, count))
                readers.append(reading(reader, size, count))

            jobs = {f"one of {topics:,} concurrent publishes": publishers, f"reading from {topics:,} topics": readers}
            for name, sides in jobs.items():
                ours, theirs = alternate(*sides)
                yield Row(f"go: {name}, {size:,} B, µs", ours["cpu"], theirs["cpu"], "nats.go", RATIO_MAX)


def reading(worker: Worker, size: int, count: int) -> Side:
    def side(name: str) -> Figures:
        cpu, characters = worker.trial(name)
        expect(characters, size * count)
        return {"cpu": cpu / count}

    return side
