"""Reading stored values: Python's `subscribe` beside `json.loads`, and TypeScript's `history` beside ioredis."""

import json
from argparse import Namespace
from collections.abc import Iterator

from servers import Node, Redis

from bench import Bench, Figures, Row, Side, Worker, alternate, cpu_us, expect, value_of

# The default of `history`.
PAGE_SIZE = 100


def run(options: Namespace) -> Iterator[Row]:
    for size, count in [(100, 5000), (60_000, 200)]:
        with Bench(options) as bench:
            node, redis, value = Node(bench), Redis(bench), value_of(size)
            for _ in range(count // 50):
                node.client.publish_batch("values", [value] * 50)
            with redis.client.pipeline() as pipeline:
                for _ in range(count):
                    pipeline.xadd("values", {"value": json.dumps(value)})
                pipeline.execute()

            if "python" in options.languages:
                sides = [side_of(bench, "python", side, node, size, count) for side in ["repl", "json"]]
                ours, theirs = alternate(*sides)
                yield Row(f"python: reading a value of {size:,} B, µs", ours["cpu"], theirs["cpu"], "json.loads")

            if "typescript" in options.languages:
                servers = [("repl", node), ("redis", redis)]
                ours, theirs = alternate(*(side_of(bench, "typescript", *each, size, count) for each in servers))
                yield Row(f"typescript: a value of {size:,} B from history, µs", ours["cpu"], theirs["cpu"], "ioredis")
                yield Row(f"node: a page of {PAGE_SIZE} × {size:,} B, µs", ours["page"], theirs["page"], "Redis")


def side_of(bench: Bench, language: str, side: str, server: Node | Redis, size: int, count: int) -> Side:
    settings = {"side": side, "url": server.url, "count": count, "pageSize": PAGE_SIZE, "value": value_of(size)}
    worker = Worker(bench, language, "read", **settings)

    def read(name: str) -> Figures:
        before = cpu_us(server.process)
        cpu, characters = worker.trial(name)
        expect(characters, size * count)
        return {"cpu": cpu / count, "page": (cpu_us(server.process) - before) / count * PAGE_SIZE}

    return read
