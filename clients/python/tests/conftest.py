import secrets
from contextlib import ExitStack, closing, contextmanager

import pytest
from adapters import Async, Blocking
from nodes import Node, until
from providers import Provider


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
def start_shared(tmp_path_factory):
    with starter(tmp_path_factory) as start:
        yield start


@pytest.fixture(scope="session")
def node(start_shared):
    return start_shared()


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
