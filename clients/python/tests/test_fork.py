"""One client for a process, which forks, and which gevent may patch."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import WAIT
from repl_broker import sign_token

SOURCE = Path(__file__).parents[1] / "src"


def test_a_forked_process_has_connections_of_its_own_until_it_exits(node, topic):
    script = """
import atexit, os, sys
from repl_broker import Client
client, topic = Client(sys.argv[1], timeout=600), sys.argv[2]
client.publish(topic, 0)
os.fork()
def publish():
    for key in (f"{os.getpid()}-{n}" for n in range(10)):
        os.write(1, (key + " " + client.publish(topic, key).id + os.linesep).encode())
atexit.register(publish)
publish()
"""
    output = subprocess.check_output([sys.executable, "-c", script, node.url, topic], cwd=SOURCE, text=True)
    stored = [f"{message['value']} {message['id']}" for message in node.messages(topic)[1:]]
    assert len(stored) == 40
    assert sorted(output.splitlines()) == sorted(stored)


# Runs the steps in its arguments. After a fork, both processes go on.
APPLICATION = """
import asyncio, os, signal, sys, threading
url, token, topic, kind, *steps = sys.argv[1:]

def patch():
    from gevent import monkey
    monkey.patch_all()

def make_http(is_async=False):
    global http
    import httpx, repl_broker, ssl
    context = ssl.create_default_context()
    own = lambda: (httpx.AsyncClient if is_async else httpx.Client)(verify=context, trust_env=False)
    http = {"default": None, "instance": own(), "function": own}[kind]

def make_client(is_async=False):
    global client
    from repl_broker import AsyncClient, Client
    client = (AsyncClient if is_async else Client)(url, token=token, http=http, timeout=600)

def make(is_async=False):
    make_http(is_async)
    make_client(is_async)

def make_async():
    make(is_async=True)

def use():
    def publish(name):
        for seq in range(1, 4):
            assert client.publish(name, seq, patience=600).seq == seq
        done.append(next(client.subscribe(name, tail=1)).topic)
    names, done = [topic + ":" + os.urandom(8).hex() for _ in range(5)], []
    threads = [threading.Thread(target=publish, args=[name]) for name in names]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(done) == sorted(names)

loops = {}

def use_async():
    # The loop stays open.
    loop = loops[os.getpid()] = loops.get(os.getpid()) or asyncio.new_event_loop()
    name = topic + ":" + os.urandom(8).hex()
    for seq in range(1, 4):
        assert loop.run_until_complete(client.publish(name, seq, patience=600)).seq == seq

child = 0

def fork():
    global child
    child = os.fork()

for step in steps:
    # It ends a process that has frozen.
    signal.alarm(int(os.environ["WAIT"]))
    globals()[step]()
assert not child or os.waitpid(child, 0)[1] == 0
"""

LIVES = [
    ("default", "make fork patch use"),
    ("default", "patch make use fork use"),
    ("function", "make use fork patch use"),
    ("instance", "make_http fork patch make_client use"),
    ("instance", "make use fork patch use"),
    ("instance", "patch make use fork use"),
    ("instance", "make use patch use"),
    ("instance", "make_async use_async fork use_async"),
]


@pytest.mark.parametrize(("http", "steps"), LIVES)
def test_a_client_works_after_a_fork_and_after_the_patch_of_gevent(tls_node, topic, http, steps):
    token = sign_token(tls_node.secret, service=True, publish="**", subscribe="**")
    environment = os.environ | {"SSL_CERT_FILE": str(tls_node.certificate), "WAIT": str(WAIT)}
    command = [sys.executable, "-c", APPLICATION, tls_node.url, token, topic, http, *steps.split()]
    subprocess.run(command, cwd=SOURCE, env=environment, check=True)
