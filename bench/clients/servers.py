"""The servers that the clients talk to. Each can count its messages, so that a job can check what a trial has stored."""

import asyncio
import json
import re
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import nats
import redis
from repl_broker import Client

from bench import HERE, Bench, Figures, Side, Worker, expect

START_SECONDS_MAX = 30


class Node:
    def __init__(self, bench: Bench, *flags: object) -> None:
        folder = bench.new_folder()
        self.process = bench.start(
            bench.options.program,
            *["--listen=127.0.0.1:0", "--peer-listen=127.0.0.1:0", "--log-level=error", "--auto-create"],
            *["--max-creation-rate=1000000", "--max-messages=100000", "--max-bytes=1GiB"],
            *["--data-dir", folder / "data", "--ready-file", folder / "ready", *flags],
            stdout=subprocess.DEVNULL,
        )
        self.addresses = until(lambda: json.loads((folder / "ready").read_text()))
        self.url = self.addresses["url"]
        self.client = bench.enter_context(Client(self.url))

    def stored(self) -> int:
        count, page = 0, {"next": "0"}
        while "next" in page:
            page = get_json(f"{self.url}/topics?after={page['next']}")
            count += sum(topic["messages"] for topic in page["topics"])
        return count

    def metric(self, name: str) -> float:
        with urlopen(f"{self.url}/metrics") as response:
            return float(re.search(rf"^{name}(?:{{.*}})? (\S+)", response.read().decode(), re.MULTILINE)[1])


class Nats:
    """A server with JetStream. With `routes`, it is a member of a cluster, and listens on the first of them."""

    def __init__(self, bench: Bench, routes: list[str] | None = None) -> None:
        listen, monitor_port = f"127.0.0.1:{free_port()}", free_port()
        if routes:
            urls = ", ".join(f"nats://{route}" for route in routes)
            fields = {"name": f"n{monitor_port}", "sync": "", "route": routes[0], "routes": urls}
            config = configure(bench, "nats/jetstream.conf", listen=listen, **fields)
        else:
            config = configure(bench, "nats/jetstream-1.conf", listen=listen)

        command = [bench.options.nats_server, "--config", config, "--http_port", monitor_port]
        self.process = bench.start(*command, stderr=subprocess.DEVNULL)
        self.url = f"nats://{listen}"
        self.monitor = f"http://127.0.0.1:{monitor_port}"
        until(lambda: get_json(f"{self.monitor}/healthz?js-server-only=true"))

    def add_stream(self, replicas: int = 1, subjects: int = 0) -> Nats:
        """Creates a stream in files for the subjects `user.>`, and stores a message in each of so many subjects."""

        async def add() -> None:
            async with await nats.connect(self.url) as connection:
                stream = connection.jetstream(timeout=1)
                await stream.add_stream(name="users", subjects=["user.>"], storage="file", num_replicas=replicas)
                await asyncio.gather(*(stream.publish(f"user.{n}", b"0", timeout=30) for n in range(subjects)))

        # A new cluster has no leader yet.
        until(lambda: asyncio.run(add()))
        return self

    def stored(self) -> int:
        return get_json(f"{self.monitor}/jsz")["messages"]


class Redis:
    def __init__(self, bench: Bench) -> None:
        port = free_port()
        config = configure(bench, "redis/streams.conf", port=port)
        self.process = bench.start("redis-server", config, stdout=subprocess.DEVNULL)
        self.url = f"redis://127.0.0.1:{port}"
        self.client = bench.enter_context(redis.Redis.from_url(self.url))
        until(self.client.ping)

    def stored(self) -> int:
        return sum(self.client.xlen(key) for key in self.client.scan_iter())


def storing(worker: Worker, server: Node | Nats | Redis, count: int) -> Side:
    """A side whose trials store `count` messages. Its figure is the worker's CPU time for each message."""

    def side(name: str) -> Figures:
        stored = server.stored()
        cpu, _ = worker.trial(name)

        expect(server.stored() - stored, count)
        return {"cpu": cpu / count}

    return side


def configure(bench: Bench, template: str, **fields: object) -> Path:
    """Fills in a configuration of bench/peers, which `repl-bench` uses too."""
    folder = bench.new_folder()
    fields["dir"] = folder
    text = (HERE.parent / "peers" / template).read_text()
    (folder / "config").write_text(re.sub(r"{(\w+)}", lambda match: str(fields[match[1]]), text))
    return folder / "config"


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def get_json(url: str) -> dict[str, Any]:
    with urlopen(url, timeout=START_SECONDS_MAX) as response:
        return json.load(response)


def until[T](attempt: Callable[[], T]) -> T:
    """Repeats `attempt` until it raises no exception."""
    deadline = time.monotonic() + START_SECONDS_MAX
    while True:
        try:
            return attempt()
        except Exception:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.02)
