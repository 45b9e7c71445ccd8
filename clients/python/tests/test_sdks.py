"""What the SDKs return is piped so that they read it back, or is refused with the call to use."""

import asyncio
import gc
from contextlib import AsyncExitStack, ExitStack

import httpx
import pytest
from adapters import PATIENT, Blocking
from providers import CALLS, WORDS, read_back
from repl_broker import AsyncClient, ReplError

every_api = pytest.mark.parametrize("api", CALLS)


@pytest.fixture(params=["blocking", "async"])
def pipe(request, node, provider):
    """Pipes what `source` makes of an API's calls, with the SDK and the client of one kind.

    `source` is written once for both. It gets the calls, and a function that awaits or enters their result.
    """

    def blocking(api, topic, source, model):
        with Blocking(node.url) as client, provider.sdk(api) as sdk, ExitStack() as stack:

            async def opened(result):
                return stack.enter_context(result) if hasattr(result, "__enter__") else result

            client.pipe(topic, asyncio.run(source(CALLS[api](sdk, model), opened)))

    async def in_loop(api, topic, source, model):
        client = AsyncClient(node.url, http=httpx.AsyncClient(verify=False, trust_env=False), **PATIENT)
        async with client, provider.sdk(api, is_async=True) as sdk, AsyncExitStack() as stack:

            async def opened(result):
                return await (stack.enter_async_context(result) if hasattr(result, "__aenter__") else result)

            await client.pipe(topic, await source(CALLS[api](sdk, model), opened))

    def pipe(api, topic, source, model="whole"):
        if request.param == "blocking":
            blocking(api, topic, source, model)
        else:
            asyncio.run(in_loop(api, topic, source, model))

    return pipe


def as_returned(method, **arguments):
    async def source(calls, _):
        return getattr(calls, method)(**arguments)

    return source


def as_opened(method, then=lambda result: result, *, skip=0, **arguments):
    async def source(calls, opened):
        result = await opened(getattr(calls, method)(**arguments))
        for _ in range(skip):
            await anext(result, None) if hasattr(result, "__anext__") else next(result, None)
        return then(result)

    return source


def yielded(stream):
    return (event async for event in stream) if hasattr(stream, "__aiter__") else (event for event in stream)


def text_of(stream):
    return stream.text_stream


STREAMS = {
    f"{method}-{make.__name__}": make(method) if method == "stream" else make(method, stream=True)
    for method in ["create", "stream", "raw", "streaming"]
    for make in (as_returned, as_opened)
} | {"create-yielded": as_opened("create", yielded, stream=True), "stream-yielded": as_opened("stream", yielded)}


def check_fails(node, topic, cause, pipe):
    with pytest.raises((ReplError, TypeError), match=cause) as failure:
        pipe()
    assert node.outcome(topic)[1] == str(failure.value)


@every_api
@pytest.mark.parametrize("source", STREAMS)
def test_the_sdk_reads_back_what_it_has_streamed(pipe, node, topic, api, source):
    pipe(api, topic, STREAMS[source])
    assert read_back(api, node, topic) == "".join(WORDS)


@every_api
@pytest.mark.parametrize("source", ["create-as_returned", "create-yielded", "stream-yielded"])
def test_a_cut_is_noticed(pipe, node, topic, api, source):
    check_fails(node, topic, "stops before", lambda: pipe(api, topic, STREAMS[source], "cut"))


NO_STREAMS = {
    "result": as_returned("create"),
    "raw result": as_returned("raw"),
    "streamed result": as_returned("streaming"),
    "partly read": as_opened("create", skip=1, stream=True),
    "wholly read": as_opened("stream", skip=99),
}


@every_api
@pytest.mark.parametrize("source", NO_STREAMS)
def test_what_is_no_whole_stream_is_refused_with_the_call_to_use(pipe, node, topic, api, source):
    check_fails(node, topic, "stream=True", lambda: pipe(api, topic, NO_STREAMS[source]))


@pytest.mark.parametrize("api", ["responses", "messages"])
def test_events_without_their_first_are_refused(pipe, node, topic, api):
    source = as_opened("create", yielded, skip=1, stream=True)
    check_fails(node, topic, "stream=True", lambda: pipe(api, topic, source))


def test_bytes_are_refused(pipe, node, topic):
    source = as_opened("streaming", lambda response: response.iter_bytes(), stream=True)
    check_fails(node, topic, "the response itself", lambda: pipe("chat", topic, source))


def test_a_text_stream_is_piped_as_texts_if_it_is_whole(pipe, node, topic):
    pipe("messages", topic, as_opened("stream", text_of))
    assert node.outcome(topic) == (WORDS, None)
    cut, read = f"{topic}:cut", f"{topic}:read"
    check_fails(node, cut, "stops before", lambda: pipe("messages", cut, as_opened("stream", text_of), "cut"))
    check_fails(node, read, "already read", lambda: pipe("messages", read, as_opened("stream", text_of, skip=99)))


@every_api
def test_readers_do_not_get_the_body_of_a_refusal(pipe, node, topic, api):
    with pytest.raises(Exception, match="sk-123"):
        pipe(api, topic, as_returned("stream"), "refused")
    assert node.outcome(topic) == ([], "source-failed: the response has the status 401")


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("source", ["create-as_returned", "create-as_opened", "stream-as_returned", "create-yielded"])
def test_the_blocking_client_refuses_an_async_source(node, provider, topic, source):
    async def main():
        async with provider.sdk("chat", is_async=True) as sdk:
            made = await STREAMS[source](CALLS["chat"](sdk), lambda result: result)
            with Blocking(node.url) as client:
                check_fails(node, topic, "AsyncClient.pipe", lambda: client.pipe(topic, made))

    asyncio.run(main())
    # An SDK's manager holds a coroutine, which warns when it is collected.
    gc.collect()


@pytest.mark.parametrize("source", ["create-as_returned", "stream-as_returned", "raw-as_returned"])
def test_the_async_client_refuses_a_blocking_stream(node, provider, topic, source):
    async def main():
        async with AsyncClient(node.url, **PATIENT) as client:
            await client.pipe(topic, await STREAMS[source](CALLS["chat"](sdk), None))

    with provider.sdk("chat") as sdk:
        check_fails(node, topic, "AsyncOpenAI", lambda: asyncio.run(main()))
