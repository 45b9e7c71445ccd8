import asyncio
import re
from urllib.parse import quote

import pytest
from nodes import FAILED, WAIT, until
from repl_broker import AsyncClient


@pytest.fixture
def with_client(node):
    async def call(work):
        async with asyncio.timeout(WAIT), AsyncClient(node.url) as client:
            return await work(client)

    return lambda work: asyncio.run(call(work))


async def values_of(run):
    body = b"".join([chunk async for chunk in (await run.response()).body])
    return re.findall("^data: (.*)", body.decode(), re.MULTILINE)


def test_concurrent_and_later_requests_start_a_run_once(with_client, topic):
    calls = []

    def source():
        calls.append(1)
        return ["a", "b"]

    async def work(client):
        run = client.run_of("ada", 7, prefix=topic)
        await asyncio.gather(*(run.start(source) for _ in range(3)))
        assert await values_of(run) == ["a", "b"]
        await run.start(source)
        assert run.topic == f"{topic}:ada%3A7"

    with_client(work)
    assert calls == [1]


def test_no_two_pairs_of_user_and_id_share_a_topic_or_a_claim(with_client, topic):
    texts = ["a", "a:a", "a%3Aa", "a:claim", "claim"]

    async def work(client):
        for user in texts:
            for id in texts:
                run = client.run_of(user, id, prefix=topic)
                await run.start([f"{user} {id}"].copy)
                assert await values_of(run) == [f"{user} {id}"]
        with pytest.raises(TypeError):
            client.run_of(None, "id")

    with_client(work)


def test_a_stop_cancels_a_source_that_is_silent_and_is_no_error(with_client, topic, caplog):
    async def work(client):
        has_begun, is_cancelled = asyncio.Event(), asyncio.Event()

        async def source():
            try:
                has_begun.set()
                yield await asyncio.Future()
            finally:
                is_cancelled.set()

        run = client.run_of("ada", 7, prefix=topic)
        await run.start(source)
        await has_begun.wait()
        await run.stop("stopped")
        await is_cancelled.wait()
        await run.stop("again")
        assert await values_of(run) == ["stopped"]

    with_client(work)
    assert caplog.messages == []


def test_a_stop_that_overtakes_the_request_keeps_the_run_from_starting(with_client, topic):
    calls = []

    async def work(client):
        run = client.run_of("ada", 7, prefix=topic)
        await run.stop()
        await run.start(lambda: calls.append(1))

    with_client(work)
    assert calls == []


def test_a_run_outlives_a_cancelled_request_and_closing_waits_for_it(with_client, topic):
    async def work(client):
        request = asyncio.create_task(client.run_of("ada", 7, prefix=topic).start(lambda: ["a"]))
        await asyncio.sleep(0)
        request.cancel()

    with_client(work)
    assert with_client(lambda client: values_of(client.run_of("ada", 7, prefix=topic))) == ["a"]


def test_the_exception_of_a_source_reaches_the_log_and_the_readers_learn_only_of_the_failure(
    with_client, topic, caplog
):
    async def work(client):
        run = client.run_of("ada", 7, prefix=topic)
        await run.start(lambda: {}["messages"])
        text = "".join(await values_of(run))
        assert FAILED in text
        assert "messages" not in text

    with_client(work)
    [record] = caplog.records
    assert (record.message, record.exc_info[0]) == (f"the run '{topic}:ada%3A7' has failed", KeyError)


def test_a_silent_source_publishes_heartbeats_which_no_reader_gets(with_client, node, topic):
    large = "x" * 100_000

    async def work(client):
        async def until_stored(count):
            await asyncio.to_thread(until, lambda: len(node.messages(quote(run.topic))) >= count)

        async def source():
            await until_stored(1)
            yield large
            await until_stored(14)
            yield "b"

        run = client.run_of("ada", 7, prefix=topic)
        # The claim's setting gives the interval. The run's own topic then can't end on a busy machine.
        await client.set_policy(f"{run.topic}%3Aclaim", auto_create=True, end_after_seconds=1)
        await run.start(source)
        assert await values_of(run) == [large, "b"]

    with_client(work)
