"""What stands between a client and a node."""

import queue
import socket
import socketserver
import threading
import time
from contextlib import contextmanager, suppress


@contextmanager
def link(node, up=iter, down=iter):
    """The URL of a relay. For each connection, `up` and `down` get the chunks of one direction, and yield what passes."""

    def copy(source, target, change):
        with suppress(OSError):
            for chunk in change(iter(lambda: source.recv(4_096), b"")):
                target.sendall(chunk)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", node.port)) as far:
                threading.Thread(target=copy, args=(self.request, far, up), daemon=True).start()
                copy(far, self.request, down)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def slowly(bytes_per_second):
    def change(chunks):
        for chunk in chunks:
            time.sleep(len(chunk) / bytes_per_second)
            yield chunk

    return change


def delayed(seconds):
    """Delays each chunk by the same time, however many are in transit."""

    def change(chunks):
        def receive():
            with suppress(OSError):
                for chunk in chunks:
                    in_transit.put((time.monotonic() + seconds, chunk))
            in_transit.put(None)

        in_transit = queue.SimpleQueue()
        threading.Thread(target=receive, daemon=True).start()
        for arrival, chunk in iter(in_transit.get, None):
            time.sleep(max(0, arrival - time.monotonic()))
            yield chunk

    return change


def distant(node):
    """The URL of a link with a round trip of 80 ms."""
    return link(node, delayed(0.04), delayed(0.04))
