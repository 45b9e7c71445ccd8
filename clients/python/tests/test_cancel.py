import asyncio
import gc
import itertools
import math
import ssl
import types
from contextlib import aclosing

import anyio
import httpx
import pytest
from adapters import PATIENT, Blocking
from nodes import FAILED, WAIT, forward, sockets, until
from providers import CALLS, EVENTS
from repl_broker import AsyncClient, _pipe, sign_token


@pytest.fixture(autouse=True)
def patient_interruptions(monkeypatch):
    """On a busy machine, the end of a topic may take longer than an interrupted pipe waits for it."""
    monkeypatch.setattr(_pipe, "INTERRUPTED_PATIENCE", WAIT)


def test_ctrl_c_ends_the_topic_as_failed(node, topic):
    def source():
        yield 1
        raise KeyboardInterrupt

    with Blocking(node.url) as client:
        with pytest.raises(KeyboardInterrupt):
            client.pipe(topic, source())
        until(lambda: len(node.values(topic)) == 2)
    assert node.outcome(topic) == ([1], FAILED)


def test_a_cancelled_task_ends_the_topic_as_failed(node, topic):
    async def source():
        yield 1
        await asyncio.Event().wait()

    async def main():
        async with AsyncClient(node.url, **PATIENT) as client:
            task = asyncio.create_task(client.pipe(topic, source()))
            async for _ in client.subscribe(topic, after="earliest"):
                if node.values(topic) and not task.cancelling():
                    task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(main())
    assert node.outcome(topic) == ([1], FAILED)


@pytest.mark.parametrize("is_cancelled_before", [False, True])
def test_a_pipe_that_outlives_its_event_loop_has_failed(node, topic, is_cancelled_before):
    async def source():
        yield 1
        await asyncio.Event().wait()

    async def main():
        task = asyncio.create_task(AsyncClient(node.url, **PATIENT).pipe(topic, source()))
        await asyncio.to_thread(until, lambda: node.values(topic))
        if is_cancelled_before:
            task.cancel()
        return task

    asyncio.run(main())
    assert node.outcome(topic) == ([1], FAILED)


@types.coroutine
def cancelled_at(step, coroutine, cancel):
    """Calls `cancel` when the coroutine suspends for that time, counted from 0."""
    resume, value = coroutine.send, None
    for count in itertools.count():
        try:
            future = resume(value)
        except StopIteration as done:
            return done.value
        if count == step:
            cancel()
        try:
            resume, value = coroutine.send, (yield future)
        except asyncio.CancelledError as error:
            resume, value = coroutine.throw, error


async def once(step, work):
    task = asyncio.ensure_future(cancelled_at(step, work, lambda: task.cancel()))
    await asyncio.wait([task])
    return task.cancelling()


async def at_every_await(step, work):
    """As Starlette cancels a request."""
    with anyio.CancelScope() as scope:
        await cancelled_at(step, work, scope.cancel)
    return scope.cancel_called


@pytest.mark.parametrize("cancel", [once, at_every_await])
def test_a_pipe_that_is_cancelled_at_any_await_ends_its_topic_and_leaks_nothing(node, topic, provider, cancel):
    async def job(topic, sdk):
        async with AsyncClient(node.url, http=lambda: httpx.AsyncClient(verify=False, trust_env=False)) as client:
            await client.pipe(topic, CALLS["messages"](sdk).create(stream=True))

    async def main():
        async with provider.sdk("messages", is_async=True) as sdk:
            for step in itertools.count():
                was_cancelled = await cancel(step, job(f"{topic}:{step}", sdk))
                pieces, cause = node.outcome(f"{topic}:{step}")
                assert cause == FAILED or (not cause and len(pieces) == count)
                await asyncio.to_thread(until, lambda: sockets() <= before)
                await until_alone()
                if not was_cancelled:
                    return step

    async def until_alone():
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(others)

    count = len(EVENTS["messages"])
    with asyncio.Runner() as runner:
        runner.get_loop()
        node.values(topic)
        before = sockets()
        assert runner.run(main()) > 3


class Loop(asyncio.SelectorEventLoop):
    """Calls `strike` after each callback, once `countdown` of them have run."""

    countdown, strike = math.inf, None

    def call_soon(self, callback, *arguments, context=None):
        def run():
            callback(*arguments)
            self.countdown -= 1
            if self.countdown < 0:
                self.strike()

        return super().call_soon(run, context=context)


@pytest.mark.parametrize("is_repeated", [False, True], ids=["once", "repeatedly"])
@pytest.mark.parametrize("has_tls", [False, True], ids=["http", "https"])
@pytest.mark.parametrize("call", ["publish", "subscribe"])
def test_a_call_that_is_cancelled_at_any_moment_leaves_no_connection(node, tls_node, topic, call, has_tls, is_repeated):
    async def request(client):
        if call == "publish":
            await client.publish(topic, 1, patience=WAIT)
            return
        async with aclosing(client.subscribe(topic)) as events:
            await anext(events)

    async def was_cancelled(client, moment):
        def strike():
            task.cancel()
            loop.countdown = 1 if is_repeated else math.inf

        loop = asyncio.get_running_loop()
        task = asyncio.create_task(request(client))
        loop.countdown, loop.strike = moment, strike
        await asyncio.wait([task])
        loop.countdown = math.inf
        assert task.cancelled() or not (task.cancelling() or task.exception())
        return task.cancelled()

    async def main():
        before = sockets()
        # This pool keeps nothing, and a connection that it takes for busy blocks the next call.
        limits = httpx.Limits(max_connections=1, max_keepalive_connections=0)
        context = ssl.create_default_context(cafile=tls_node.certificate)
        http = httpx.AsyncClient(verify=context, trust_env=False, limits=limits)
        async with AsyncClient(url, token=token, http=http, **PATIENT) as client:
            for moment in itertools.count():
                if not await was_cancelled(client, moment):
                    return moment
                await asyncio.sleep(0)
                assert sockets() <= before, moment

    url = tls_node.url if has_tls else node.url
    token = sign_token(tls_node.secret, service=True, publish="**", subscribe="**") if has_tls else None
    with asyncio.Runner(loop_factory=Loop) as runner:
        assert runner.run(main()) > 10


def test_a_pipe_that_is_cancelled_while_its_node_hangs_ends_its_topic(node, topic, monkeypatch):
    # Only the wait for the writer that hangs is short.
    monkeypatch.setattr(_pipe, "INTERRUPTED_PATIENCE", 0)
    hangs = asyncio.Event()

    async def hang_once(request):
        response = forward(request)
        if not hangs.is_set():
            hangs.set()
            await asyncio.Event().wait()
        return response

    async def source():
        yield 1
        await asyncio.Event().wait()

    async def main():
        async with AsyncClient(node.url, http=httpx.AsyncClient(transport=httpx.MockTransport(hang_once))) as client:
            task = asyncio.create_task(client.pipe(topic, source()))
            await hangs.wait()
            task.cancel()
            await asyncio.wait([task])
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
    assert node.outcome(topic) == ([1], FAILED)


def test_a_pipe_whose_task_is_collected_ends_its_topic(node, topic):
    class Silent:
        def __aiter__(self):
            return self

        def __anext__(self):
            return asyncio.Future()

    async def main():
        async with AsyncClient(node.url, **PATIENT) as client:
            task = asyncio.create_task(client.pipe(topic, Silent()))
            await asyncio.sleep(0)
            del task
            gc.collect()
            await asyncio.to_thread(until, lambda: node.values(topic))

    asyncio.run(main())
    assert node.outcome(topic)[1]
