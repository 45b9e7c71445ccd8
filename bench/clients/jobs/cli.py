"""`repl pub --jsonl` beside `redis-cli --pipe`, and `repl sub` beside `redis-cli XRANGE`. Both include starting up."""

import json
import resource
import subprocess
from argparse import Namespace
from collections.abc import Iterator

from servers import Node, Redis

from bench import TRIAL_SECONDS_MAX, Bench, Figures, Row, alternate, expect, value_of

VALUE = json.dumps(value_of(100), separators=(",", ":"))


def run(options: Namespace) -> Iterator[Row]:
    for count in [100, 20_000]:
        with Bench(options) as bench:
            ours, theirs = compare(bench, count)
        for command in ["pub --jsonl", "sub"]:
            yield Row(f"repl {command}: one of {count:,} messages, µs", ours[command], theirs[command], "redis-cli")


def compare(bench: Bench, count: int) -> list[Figures]:
    repl, server = bench.options.program, f"--server={Node(bench).url}"
    redis_cli = ["redis-cli", "-u", Redis(bench).url]

    def with_repl(topic: str) -> Figures:
        read = [repl, "sub", server, topic, "--from=earliest", "--exit-at-ready"]
        return write_and_read([repl, "pub", server, topic, "--jsonl"], f'{{"value":{VALUE}}}\n', read, count)

    def with_redis(key: str) -> Figures:
        line = "*5\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in ["XADD", key, "*", "value", VALUE])
        return write_and_read([*redis_cli, "--pipe"], line, [*redis_cli, "XRANGE", key, "-", "+"], count)

    return alternate(with_repl, with_redis, warm_ups=1, trials=5)


def write_and_read(write: list[str], line: str, read: list[str], count: int) -> Figures:
    write_cpu, _ = execute(write, line * count)
    read_cpu, output = execute(read, "")
    expect(output.count(VALUE), count)
    return {"pub --jsonl": write_cpu / count, "sub": read_cpu / count}


def execute(command: list[str], text: str) -> tuple[float, str]:
    """Returns the CPU time of a command in µs, and its output."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, input=text.encode(), stdout=subprocess.PIPE, check=True, timeout=TRIAL_SECONDS_MAX)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) * 1e6, done.stdout.decode()
