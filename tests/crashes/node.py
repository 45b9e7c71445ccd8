"""Runs the program. Each worker has its own network and its own /dev/shm, so all use the same ports and paths."""

import ctypes
import http.client
import itertools
import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path
from urllib.parse import quote

PROGRAM = os.environ["PROGRAM"]
SCRATCH = Path("/dev/shm")
# The modelled disk, and the data directory on it.
DISK = SCRATCH / "disk"
DATA = DISK / "data"
# The data directory of the other node of a cluster, which never loses power.
PEER_DATA = SCRATCH / "peer"
PORTS = {DATA: 7000, PEER_DATA: 7010}

TIMEOUT_SECONDS = 30
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000

# Below the ports that the kernel assigns, so that each identifies one request in a trace.
request_ports = itertools.cycle(range(10_000, 30_000))


class Violation(Exception):
    """The program has broken a promise."""


def isolate_worker():
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "can't make namespaces")
    subprocess.run(f"ip link set lo up && mount -t tmpfs -o size=1g none {SCRATCH}", shell=True, check=True)
    os.chdir(SCRATCH)


def run_command(*arguments, prefix=(), input=b""):
    command = [*prefix, PROGRAM, *arguments]
    process = subprocess.run(command, input=input, capture_output=True, env=environment(), check=False)
    if process.returncode != 0:
        raise Violation(f"`repl {' '.join(map(str, arguments))}` has failed: {process.stderr.decode()}")


def environment():
    return {name: value for name, value in os.environ.items() if not name.startswith("REPL_")}


class Node:
    """A running node, which is killed at the end of a `with` block."""

    def __init__(self, data, *arguments, prefix=()):
        self.data = data
        self.port = PORTS[data]
        self.log = SCRATCH / f"{self.port}.log"
        self.ready_file = SCRATCH / f"{self.port}.json"
        self.ready_file.unlink(missing_ok=True)

        settings = ["--data-dir", data, "--listen", f"127.0.0.1:{self.port}", "--ready-file", self.ready_file]
        with self.log.open("w") as log:
            command = [*prefix, PROGRAM, *settings, "--auto-create", "--publish-timeout", "25s", *arguments]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment(), process_group=0)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def kill(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def stop(self):
        os.kill(self.wait_until_ready()["pid"], signal.SIGTERM)
        if self.process.wait(TIMEOUT_SECONDS) != 0:
            raise Violation(f"the node has failed to stop:\n{self.output()}")

    def wait_until(self, what, condition):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            # The exit is checked first, since it may be what the condition waits for.
            has_exited = self.process.poll() is not None
            if result := condition():
                return result
            if has_exited:
                raise Violation(f"the node has exited before {what}:\n{self.output()}")
            if time.monotonic() > deadline:
                raise Violation(f"{TIMEOUT_SECONDS} s have passed before {what}:\n{self.output()}")
            time.sleep(0.01)

    def wait_until_ready(self):
        self.wait_until("it was ready", self.ready_file.exists)
        return json.loads(self.ready_file.read_text())

    def refuses_to_start(self):
        self.wait_until("it was ready", lambda: self.ready_file.exists() or self.process.poll() is not None)
        return self.process.poll() is not None

    def identity(self):
        ready = self.wait_until_ready()
        return ready["cluster"], ready["node"]

    def data_format(self):
        self.wait_until_ready()
        return self.expect("GET", "/cluster")["format"]["version"]

    def output(self):
        return "\n".join(self.log.read_text().splitlines()[-8:])

    def request(self, method, path, body=None, source_port=0):
        """Returns the status and the body."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, TIMEOUT_SECONDS, ("127.0.0.1", source_port))
        try:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def expect(self, method, path, body=None, source_port=0):
        status, text = self.request(method, path, body, source_port)
        if status >= 300:
            raise Violation(f"{method} {path} has failed: {text}\n{self.output()}")
        return text and json.loads(text)

    def topics(self):
        """The sequence numbers and values of each topic's messages."""
        topics = {}
        for topic in self.expect("GET", "/topics")["topics"]:
            page = self.expect("GET", f"/topics/{quote(topic['name'], safe='')}/messages?limit=1000")
            topics[topic["name"]] = summarize(page["messages"])
        return topics

    def raft_metrics(self):
        """Waits until Raft has started, which needs no leader."""

        def read():
            try:
                _, text = self.request("GET", "/metrics")
            except ConnectionError:
                return None
            return {name: int(value) for name, value in re.findall(r"(?m)^repl_raft_(\w+) (\d+)$", text)}

        return self.wait_until("it reported its term", read)


def summarize(messages):
    return [(message["seq"], message["value"]) for message in messages]
