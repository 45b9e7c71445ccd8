"""Nodes as real processes."""

import os
import random
import signal
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import httpx

PROGRAM = os.environ.get("PROGRAM") or str(Path(__file__).parents[3] / "target/debug/repl")

# In seconds. Only a test that fails waits so long.
FAILED = "The writer has failed."
WAIT = 120

http = httpx.Client(timeout=WAIT, trust_env=False)


def until(condition):
    """Waits until a function returns something true, and returns that."""
    deadline = time.monotonic() + WAIT
    while time.monotonic() < deadline:
        with suppress(httpx.TransportError):
            if result := condition():
                return result
        time.sleep(0.05)
    raise TimeoutError(f"{condition} stayed false")


def forward(request):
    """Sends the request that a mock has got, as a proxy would."""
    response = http.request(request.method, request.url, headers=request.headers, content=request.content)
    return httpx.Response(response.status_code, headers=response.headers, content=response.content)


def sockets():
    """The descriptors of this process that are sockets, each with its inode."""
    links = []
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):
            links.append(os.readlink(descriptor))
    return {link for link in links if link.startswith("socket:")}


class Node:
    """Its ports and its data survive restarts."""

    def __init__(self, folder, *settings):
        self.port = free_ports()
        self.url = f"http://127.0.0.1:{self.port}"
        self.peer = f"127.0.0.1:{self.port + 1}"
        self._log, self._data = folder / "log", folder / "data"
        self._command = [PROGRAM, "--listen", f"127.0.0.1:{self.port}", "--data-dir", self._data, *settings]

    def start(self):
        with self._log.open("a") as log:
            environment = os.environ | {"REPL_PUBLISH_TIMEOUT": "1m"}
            self._process = subprocess.Popen(self._command, env=environment, stdout=log, stderr=log)
        until(self._is_ready)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def recover(self):
        """Restarts it as a new cluster with the same messages."""
        self.kill()
        subprocess.run([PROGRAM, "recover", "--force-new-cluster", "--data-dir", self._data], check=True)
        self.start()

    def freeze(self):
        """Its connections stay open, and fall silent."""
        self._process.send_signal(signal.SIGSTOP)

    def stop(self):
        """Tells it to move its streams and exit."""
        self._process.terminate()

    def request(self, method, path, body=None, token=None):
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        response = http.request(method, self.url + path, json=body, headers=headers).raise_for_status()
        return response.json() if response.content else None

    def messages(self, topic):
        """The first 1,000 that a topic keeps, read without the client."""
        return http.get(f"{self.url}/topics/{topic}/messages?limit=1000").json().get("messages", [])

    def values(self, topic):
        return [message["value"] for message in self.messages(topic)]

    def outcome(self, topic):
        """The values of an ended topic, and why it has failed."""
        *pieces, last = self.messages(topic)
        assert last["end"]
        assert last["headers"] == ({} if last["value"] is None else {"repl.end": "failed"})
        return [piece["value"] for piece in pieces], last["value"]

    def _is_ready(self):
        assert self._process.poll() is None, self._log.read_text()
        return http.get(f"{self.url}/readyz").is_success


def free_ports():
    """The first of two ports below the ephemeral range, which stay free while their node is down."""
    while True:
        port = random.randrange(10_100, 30_100, 2)
        with suppress(OSError):
            _reserve(port)
            _reserve(port + 1)
            return port


def _reserve(port):
    # All suites of the repository hold such a socket for each of their ports, until their process ends.
    with socket.socket(socket.AF_UNIX) as lock:
        lock.bind(f"\0repl-test-port-{port}")
        lock.detach()
    socket.create_server(("127.0.0.1", port)).close()


def problem(code, **members):
    """A node's problem document, for a mock to send."""
    return {"type": f"urn:repl:problem:{code}", "code": code, **members}
