"""What the released commit eeb29e85 added to the client. It is held as in `test_released.py`, and never changes.

That release added no names or parameters, but results and error codes that programs can rely on.
"""

from collections.abc import Callable

import httpx
import pytest
import repl_broker as repl


def client_of(
    respond: Callable[[httpx.Request], httpx.Response], token: Callable[[], str] | None = None
) -> repl.Client:
    return repl.Client("http://broker.invalid", token=token, http=httpx.Client(transport=httpx.MockTransport(respond)))


def test_what_no_node_accepts_is_refused_without_a_request() -> None:
    with client_of(lambda _: pytest.fail("a request was sent")) as client:
        with pytest.raises(repl.RefusedError) as body:
            client.publish("news", "x" * 4 * 1024 * 1024)
        with pytest.raises(repl.RefusedError) as url:
            next(client.subscribe(f"{number:0255}" for number in range(256)))

    assert (body.value.code, body.value.status, body.value.problem["maxBytes"]) == ("too-large", 413, 4 * 1024 * 1024)
    assert (url.value.code, url.value.status) == ("url-too-long", 414)


def test_an_error_with_a_code_of_the_broker_needs_no_type() -> None:
    response = httpx.Response(409, json={"code": "topic-ended", "detail": "It is over."})
    with client_of(lambda _: response) as client, pytest.raises(repl.RefusedError) as refusal:
        client.publish("news", 1, patience=0)

    assert (refusal.value.code, refusal.value.detail) == ("topic-ended", "It is over.")


def test_an_empty_token_after_a_jwt_signs_the_user_out() -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        code = "invalid-token" if "Authorization" in request.headers else "unauthenticated"
        return httpx.Response(401, json={"code": code})

    tokens = iter([repl.sign_token("s" * 32)])
    with client_of(respond, lambda: next(tokens, "")) as client, pytest.raises(repl.RefusedError) as refusal:
        client.publish("news", 1, patience=0)

    assert refusal.value.code == "unauthenticated"


def test_a_secret_may_begin_with_a_brace() -> None:
    assert repl.sign_token(b"{" + b"s" * 32)
