"""What the SDKs return is piped so that they read it back, or is refused with the call to use."""

import asyncio
import gc
import inspect
import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import anthropic
import httpx
import pytest
from adapters import PATIENT, Blocking
from nodes import FAILED, until
from providers import CALLS, EVENTS, WORDS, read_back
from repl_broker import AsyncClient, ReplError

every_api = pytest.mark.parametrize("api", CALLS)


async def done(result):
    return await result if inspect.isawaitable(result) else result


@pytest.fixture(params=["blocking", "async"])
def run(request, node, provider):
    """Runs a program with the SDK and the client of one kind, and returns its result.

    It is written once for both. It gets the client, the SDK, and a function that awaits or enters a call's result.
    """

    def blocking(api, program):
        with Blocking(node.url) as client, provider.sdk(api) as sdk, ExitStack() as stack:

            async def opened(result):
                return stack.enter_context(result) if hasattr(result, "__enter__") else result

            return asyncio.run(program(client, sdk, opened))

    async def in_loop(api, program):
        client = AsyncClient(node.url, http=httpx.AsyncClient(verify=False, trust_env=False), **PATIENT)
        async with client, provider.sdk(api, is_async=True) as sdk, AsyncExitStack() as stack:

            async def opened(result):
                return await (stack.enter_async_context(result) if hasattr(result, "__aenter__") else result)

            return await program(client, sdk, opened)

    return blocking if request.param == "blocking" else lambda *arguments: asyncio.run(in_loop(*arguments))


@pytest.fixture
def pipe(run):
    """Pipes what `source` makes of an API's calls."""

    def pipe(api, topic, source, model="whole"):
        async def program(client, sdk, opened):
            await done(client.pipe(topic, await source(CALLS[api](sdk, model), opened)))

        run(api, program)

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
    assert node.outcome(topic)[1] == (FAILED if failure.type is TypeError else str(failure.value))


@every_api
@pytest.mark.parametrize("source", STREAMS)
def test_the_sdk_reads_back_what_it_has_streamed(pipe, node, topic, api, source):
    pipe(api, topic, STREAMS[source])
    assert read_back(api, node, topic) == "".join(WORDS)


@every_api
@pytest.mark.parametrize("source", ["create-as_returned", "create-yielded", "stream-yielded"])
def test_a_cut_is_noticed(pipe, node, topic, api, source):
    check_fails(node, topic, "stops before", lambda: pipe(api, topic, STREAMS[source], "cut"))


@every_api
def test_an_error_of_the_provider_fails_the_answer(pipe, node, topic, api):
    check_fails(node, topic, "source-failed: .*Overloaded", lambda: pipe(api, topic, as_opened("stream"), "overloaded"))


FINAL = {
    "chat": ("get_final_completion", lambda it: (it.choices[0].message.content, it.usage.completion_tokens)),
    "responses": ("get_final_response", lambda it: (it.output_text, it.usage.output_tokens)),
    "messages": ("get_final_message", lambda it: (it.content[0].text, it.usage.output_tokens)),
}


@every_api
def test_a_helper_has_its_final_message_and_the_topic_every_event_of_the_provider(run, node, topic, api):
    method, text_and_usage = FINAL[api]

    async def program(client, sdk, opened):
        stream = await opened(CALLS[api](sdk).stream())
        await done(client.pipe(topic, stream))
        return await done(getattr(stream, method)())

    assert text_and_usage(run(api, program)) == ("".join(WORDS), 2)
    expected = [(each.get("type"), json.dumps(each)) for each in EVENTS[api]] + [(None, "[DONE]")] * (api == "chat")
    assert [(each.get("type"), each["value"]) for each in node.messages(topic)[:-1]] == expected


def test_the_final_message_follows_a_text_stream_also_if_its_first_text_was_read(run, node, topic):
    async def program(client, sdk, opened):
        stream = await opened(CALLS["messages"](sdk).stream())
        texts = stream.text_stream
        await anext(texts) if inspect.isasyncgen(texts) else next(texts)
        await done(client.pipe(topic, texts))
        return await done(stream.get_final_text())

    assert run("messages", program) == "".join(WORDS)
    assert node.outcome(topic) == (WORDS[1:], None)


@pytest.fixture
def stop_button(node, provider, topic):
    """Ends the topic after its first piece."""

    def press():
        until(lambda: node.values(topic))
        node.request("POST", f"/topics/{topic}", {"value": None, "end": True})

    provider.has_enough.clear()
    with ThreadPoolExecutor() as threads:
        threads.submit(press)
        yield


@pytest.mark.usefixtures("stop_button")
def test_the_stream_behind_a_stopped_text_stream_is_read_to_its_end(run, provider, topic):
    async def program(client, sdk, opened):
        stream = await opened(CALLS["messages"](sdk, "slow").stream())
        assert (await done(client.pipe(topic, stream.text_stream))).stopped
        provider.has_enough.set()
        return await done(stream.get_final_message())

    assert run("messages", program).stop_reason == "end_turn"


@pytest.mark.usefixtures("stop_button")
def test_a_stopped_helper_is_closed_and_has_the_answer_so_far(run, topic):
    async def program(client, sdk, opened):
        stream = await opened(CALLS["messages"](sdk, "slow").stream())
        assert (await done(client.pipe(topic, stream))).stopped
        assert stream.response.is_closed
        return await done(stream.get_final_message())

    assert run("messages", program).content[0].text.startswith(WORDS[0])


def test_the_streams_of_a_tool_runner_are_read(run, node, topic):
    async def program(client, sdk, _):
        runner = sdk.beta.messages.tool_runner(model="whole", messages=[], max_tokens=9, tools=[], stream=True)
        await done(client.pipe(topic, runner))
        return await done(runner.until_done())

    assert run("messages", program).usage.output_tokens == 2
    assert read_back("messages", node, topic) == "".join(WORDS)


def test_any_event_of_anthropic_keeps_its_name(client, node, topic):
    event = anthropic.types.beta.sessions.BetaManagedAgentsAgentMessageEvent.construct(type="agent.message", content=[])
    client.pipe(topic, [event])
    assert node.messages(topic)[0]["type"] == "agent.message"


GOOGLE = {
    "gemini": lambda sdk, model: sdk.models.generate_content_stream(model=model, contents="Hi"),
    "interactions": lambda sdk, model: sdk.interactions.create(model=model, input="Hi", stream=True),
}


@pytest.mark.parametrize("api", GOOGLE)
@pytest.mark.parametrize(
    ("model", "cause"), [("cut", "stops before"), ("overloaded", "Overloaded"), ("refused", "has the status 401$")]
)
def test_an_answer_of_google_that_is_not_whole_fails(run, node, topic, api, model, cause):
    def source(sdk):
        # The blocking call may raise before there is a stream.
        yield GOOGLE[api](sdk, model)

    async def program(client, sdk, _):
        await done(client.pipe(topic, GOOGLE[api](sdk, model) if isinstance(client, AsyncClient) else source(sdk)))

    with pytest.raises(Exception, match="sk-123" if model == "refused" else cause):
        run(api, program)
    assert re.search(cause, node.outcome(topic)[1])


def test_googles_chat_has_its_history_and_the_topic_its_chunks_without_headers(run, node, topic):
    async def program(client, sdk, _):
        chat = sdk.chats.create(model="whole")
        await done(client.pipe(topic, chat.send_message_stream("Hi")))
        return chat.get_history()

    assert "".join(content.parts[0].text for content in run("gemini", program)[1:]) == "".join(WORDS)
    chunks, cause = node.outcome(topic)
    assert ([each["candidates"][0]["content"]["parts"][0]["text"] for each in chunks], cause) == (
        [*WORDS, "", ""],
        None,
    )
    assert chunks[-1]["usageMetadata"]["candidatesTokenCount"] == 2
    assert "sdkHttpResponse" not in chunks[0]


def test_googles_interactions_are_stored_as_objects(run, node, topic):
    run("interactions", lambda client, sdk, _: done(client.pipe(topic, GOOGLE["interactions"](sdk, "whole"))))
    events, cause = node.outcome(topic)
    assert ([each["event_type"] for each in events], cause) == (
        [each["event_type"] for each in EVENTS["interactions"]],
        None,
    )


def test_a_generator_may_leave_out_googles_last_chunk(client, node, provider, topic):
    with provider.sdk("gemini") as sdk:
        client.pipe(topic, (chunk for chunk in GOOGLE["gemini"](sdk, "whole") if chunk.text))
    assert node.outcome(topic)[1] is None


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
    cut = f"{topic}:cut"
    check_fails(node, cut, "stops before", lambda: pipe("messages", cut, as_opened("stream", text_of), "cut"))


def test_a_text_stream_fails_if_its_stop_reason_reports_an_error(pipe, node, topic):
    source = as_opened("stream", text_of)
    check_fails(node, topic, "schema_enforcement_failed", lambda: pipe("messages", topic, source, "invalid"))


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
