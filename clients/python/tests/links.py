"""What stands between a client and a node."""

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
