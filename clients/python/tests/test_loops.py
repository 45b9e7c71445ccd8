"""One client for a process, in many event loops and threads."""

import asyncio
import gc
import math
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import httpx
import pytest
from adapters import PATIENT
from nodes import WAIT, forward, http, sockets
from repl_broker import AsyncClient

SHOP = """
import os
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from repl_broker import AsyncClient

settings.configure(ROOT_URLCONF="shop", SECRET_KEY="unused", ALLOWED_HOSTS=["127.0.0.1"])
broker = AsyncClient(os.environ["BROKER"])

async def order(request, topic, number):
    await broker.publish(topic, number)
    return HttpResponse(len(os.listdir("/proc/self/fd")))

urlpatterns = [path("<topic>/<int:number>", order)]
app = get_wsgi_application()
"""


def test_async_views_of_django_under_gunicorn_share_a_client(node, topic, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    source = str(Path(__file__).parents[1] / "src")
    environment = os.environ | {"PYTHONPATH": source, "BROKER": node.url, "HOME": str(tmp_path)}
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(4) as threads:

        def order(number):
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/{topic}/{number}"
            return int(http.get(url, headers={"Connection": "close"}).raise_for_status().text)

        options = ["--preload", "--threads", "4", "--timeout", "0", "--bind", f"fd://{listener.fileno()}"]
        command = [sys.executable, "-m", "gunicorn", *options, "shop:app"]
        with subprocess.Popen(command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()]) as server:
            try:
                first = order(0)
                list(threads.map(order, range(1, 60)))
                # The other threads may still be closing their requests.
                assert order(60) < first + 20
            finally:
                server.terminate()
    assert sorted(node.values(topic)) == [*range(61)]


def own_http():
    return httpx.AsyncClient(verify=False, trust_env=False)


@pytest.mark.parametrize("make", [lambda: None, own_http, lambda: own_http], ids=["default", "instance", "function"])
def test_each_event_loop_frees_its_connections(node, topic, make):
    client, before = AsyncClient(node.url, http=make(), **PATIENT), sockets()
    for number in range(3):
        assert not asyncio.run(client.publish(topic, number)).repeated
        assert sockets() <= before


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_the_connections_of_a_loop_that_is_closed_abruptly_are_collected(node, topic):
    client, before = AsyncClient(node.url, **PATIENT), sockets()
    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(client.publish(topic, 1))
    del loop
    asyncio.run(client.publish(topic, 2))
    gc.collect()
    assert sockets() <= before


def test_a_publish_in_a_loop_that_is_closed_abruptly_holds_up_no_other(node, topic):
    async def proxy(request):
        await asyncio.sleep(0)
        return forward(request)

    client = AsyncClient(node.url, http=httpx.AsyncClient(transport=httpx.MockTransport(proxy)), **PATIENT)
    with closing(asyncio.new_event_loop()) as loop:
        loop.create_task(client.publish(topic, "left behind", patience=math.inf))
        loop.stop()
        loop.run_forever()
    asyncio.run(client.publish(topic, 1))
    assert node.values(topic) == [1]


def test_one_pool_is_not_shared_by_two_open_loops(node, topic):
    client = AsyncClient(node.url, http=own_http(), **PATIENT)
    with asyncio.Runner() as runner:
        runner.run(client.publish(topic, 1))
        with pytest.raises(RuntimeError, match="pass a function"):
            asyncio.run(client.publish(topic, 2))
    assert node.values(topic) == [1]


def test_loops_in_threads_publish_to_one_topic_at_once(node, topic):
    client = AsyncClient(node.url, **PATIENT)

    async def job(name):
        return await asyncio.gather(*(client.publish(topic, [name, number], patience=WAIT) for number in range(50)))

    with ThreadPoolExecutor() as threads:
        acknowledgements = list(threads.map(lambda name: asyncio.run(job(name)), range(4)))
    stored = node.values(topic)
    for name, own in enumerate(acknowledgements):
        assert [stored[each.seq - 1] for each in own] == [value for value in stored if value[0] == name]
        assert [value[1] for value in stored if value[0] == name] == [*range(50)]


@pytest.mark.parametrize("iterations", range(1, 4))
def test_a_loop_that_is_closed_during_a_publish_leaves_no_coroutine_unawaited(node, topic, iterations, recwarn):
    with closing(asyncio.new_event_loop()) as loop:
        loop.create_task(AsyncClient(node.url, **PATIENT).publish(topic, 1))
        for _ in range(iterations):
            loop.stop()
            loop.run_forever()
    del loop
    gc.collect()
    assert not [each.message for each in recwarn if "never awaited" in str(each.message)]
