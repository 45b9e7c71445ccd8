"""TypeScript: what a join costs a client that watches a room's members, beside receiving a message."""

import secrets
import socket
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

from repl_broker import sign_token
from servers import Node, until

from bench import Bench, Figures, Row, Side, Worker, alternate, expect

EVENTS = 4
# Clients in one process. With a single one, waking the process up would cost more than the event.
WATCHERS = 100
# A node reports joins every 250 ms, and each of these must arrive in an event of its own.
INTERVAL_SECONDS = 0.26


def run(options: Namespace) -> Iterator[Row]:
    if "typescript" not in options.languages:
        return

    for members in [20, 2000]:
        with Bench(options) as bench:
            ours, theirs = compare(bench, members)
        yield Row(f"typescript: a join among {members:,} members, µs", ours["cpu"], theirs["cpu"], "a message")


def compare(bench: Bench, members: int) -> list[Figures]:
    # Only a token can give a member data.
    secret = bench.new_folder() / "secret"
    secret.write_text(secrets.token_hex(32))
    rights = ["--token-secret-file", secret, "--anonymous-subscribe=**", "--anonymous-publish=**"]
    node = Node(bench, "--presence=room", *rights)

    def join(user: str) -> None:
        token = sign_token(secret.read_bytes(), subject=user, subscribe="room", data={"name": user, "away": False})
        stream = bench.enter_context(socket.create_connection(("127.0.0.1", urlsplit(node.url).port)))
        head = f"GET /sse?topic=room HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n"
        stream.sendall(head.encode())
        expect(stream.recv(12), b"HTTP/1.1 200")

    def publish(user: str) -> None:
        node.client.publish("news", {"name": user, "away": False})

    for n in range(members):
        join(f"user{n}")
    until(lambda: expect(len(node.client.get_members("room")), members))
    return alternate(side_of(bench, node, "join", join), side_of(bench, node, "message", publish), warm_ups=1, trials=3)


def side_of(bench: Bench, node: Node, side: str, cause: Callable[[str], None]) -> Side:
    worker = Worker(bench, "typescript", "presence", side=side, url=node.url, watchers=WATCHERS, events=EVENTS)

    def watch(name: str) -> Figures:
        users = [f"{name}-{n}" for n in range(EVENTS)]

        def cause_all() -> None:
            for user in users:
                time.sleep(INTERVAL_SECONDS)
                cause(user)

        cpu, seen = worker.trial(name, cause_all)
        expect(sorted(seen), sorted(users * WATCHERS))
        return {"cpu": cpu / EVENTS / WATCHERS}

    return watch
