import secrets
import subprocess
from contextlib import ExitStack, closing, contextmanager

import pytest
from adapters import Async, Blocking
from nodes import PROGRAM, Node, until
from providers import Provider
from repl_broker.testing import start_broker


@contextmanager
def starter(folders):
    with ExitStack() as stack:

        def start(*settings):
            node = Node(folders.mktemp("node"), "--auto-create", *settings)
            stack.callback(node.kill)
            node.start()
            return node

        yield start


@pytest.fixture
def start(tmp_path_factory):
    """Starts a node for this test."""
    with starter(tmp_path_factory) as start:
        yield start


@pytest.fixture(scope="session")
def start_for_session(tmp_path_factory):
    with starter(tmp_path_factory) as start:
        yield start


@pytest.fixture(scope="session")
def node(start_for_session):
    return start_for_session()


@pytest.fixture(scope="session")
def tls_node(tmp_path_factory):
    """A test broker with HTTPS. It has the path of its `certificate`."""
    certificate, key = (tmp_path_factory.mktemp("tls") / name for name in ["certificate.pem", "key.pem"])
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    command += " -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-out", certificate, "-keyout", key], check=True, capture_output=True)
    settings = ["--auto-create", "--tls-cert", certificate, "--tls-key", key, "--publish-timeout=1m"]
    with start_broker(program=PROGRAM, args=settings) as broker:
        broker.certificate = certificate
        yield broker


@pytest.fixture
def cluster(start):
    first = start("--bootstrap")
    nodes = [first, start("--join", first.peer), start("--join", first.peer)]
    until(lambda: sum(each["role"] != "learner" for each in first.request("GET", "/cluster")["nodes"]) == 3)
    return nodes


@pytest.fixture(params=[Blocking, Async])
def connect(request):
    """Makes a client of either kind."""
    with ExitStack() as stack:
        yield lambda *arguments, **options: stack.enter_context(closing(request.param(*arguments, **options)))


@pytest.fixture
def client(connect, node):
    return connect(node.url)


@pytest.fixture(scope="session")
def provider():
    with Provider() as provider:
        yield provider


@pytest.fixture
def topic():
    return f"topic-{secrets.token_hex(8)}"
