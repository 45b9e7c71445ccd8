"""Python: one publish at a time, blocking and async, and with a new client for each."""

from argparse import Namespace
from collections.abc import Iterator

from servers import Nats, Node, Redis, storing

from bench import Bench, Row, Worker, alternate, value_of

# The worker's mode, its description, the peer, and the publishes of a trial.
MODES = [
    ("first", "a new client and its first publish", "redis-py", 10),
    ("blocking", "a blocking publish", "redis-py", 100),
    ("async", "an async publish", "nats-py", 100),
]


def run(options: Namespace) -> Iterator[Row]:
    if "python" not in options.languages:
        return

    for mode, description, peer, count in MODES:
        for size in [100, 60_000]:
            with Bench(options) as bench:
                other = Redis(bench) if peer == "redis-py" else Nats(bench).add_stream()
                settings = {"count": count, "value": value_of(size)}
                sides = [
                    storing(Worker(bench, "python", "publish", side=side, url=server.url, **settings), server, count)
                    for side, server in [(f"{mode}_repl", Node(bench)), (f"{mode}_peer", other)]
                ]
                ours, theirs = alternate(*sides, warm_ups=1, trials=5)
            yield Row(f"python: {description}, {size:,} B, µs", ours["cpu"], theirs["cpu"], peer)
