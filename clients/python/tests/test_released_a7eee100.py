"""What the released commit a7eee100 added to the client. It is held as in `test_released.py`, and never changes."""

import asyncio

import httpx
import pytest
import repl_broker as repl

URL = "http://broker.invalid"
NO_REQUESTS = httpx.MockTransport(lambda _: pytest.fail("a request was sent"))


@pytest.mark.parametrize("close_http", [True, False])
def test_close_http_decides_whether_the_httpx_client_is_closed(close_http: bool) -> None:
    with httpx.Client(transport=NO_REQUESTS) as http:
        repl.Client(URL, http=http, close_http=close_http).close()
        assert http.is_closed == close_http


@pytest.mark.parametrize("close_http", [True, False])
def test_close_http_decides_whether_the_async_httpx_client_is_closed(close_http: bool) -> None:
    async def check() -> None:
        async with httpx.AsyncClient(transport=NO_REQUESTS) as http:
            await repl.AsyncClient(URL, http=http, close_http=close_http).aclose()
            assert http.is_closed == close_http

    asyncio.run(check())
