"""What the released commit a54dd2e7 added to the client. It is held as in `test_released.py`, and never changes."""

import asyncio
import inspect
import json

import httpx
import pytest
import repl_broker as repl

URL = "http://broker.invalid"
NO_REQUESTS = httpx.MockTransport(lambda _: pytest.fail("a request was sent"))


def test_a_response_has_a_body_a_status_and_headers() -> None:
    with repl.Client(URL, http=httpx.Client(transport=NO_REQUESTS)) as client:
        response = client.response("answer", after="no id", patience=1)
        problem = json.loads(b"".join(response.body))

    assert isinstance(response, repl.Response)
    assert (response.status, problem["status"]) == (400, 400)
    assert response.headers == {"Content-Type": "application/problem+json"}


def test_an_async_response_has_an_async_body() -> None:
    async def check() -> None:
        async with repl.AsyncClient(URL, http=httpx.AsyncClient(transport=NO_REQUESTS)) as client:
            response = await client.response("answer", after="no id", patience=1)
            problem = json.loads(b"".join([chunk async for chunk in response.body]))

        assert (response.status, problem["status"]) == (400, 400)

    asyncio.run(check())


@pytest.mark.parametrize("client", [repl.Client, repl.AsyncClient])
def test_pipe_parses_encoded_events_only_with_sse(client: type[repl.Client | repl.AsyncClient]) -> None:
    assert inspect.signature(client.pipe).parameters["sse"].default is False
