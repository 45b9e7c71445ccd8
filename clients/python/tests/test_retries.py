"""The retry policy, with the cases that all clients share."""

import itertools
import json
from pathlib import Path

import httpx
import pytest
from repl_broker import UnavailableError
from repl_broker._exchange import Exchange, Request
from repl_broker._io import BlockingIO, run
from repl_broker._patience import Patience
from repl_broker._retry import decide
from repl_broker._session import BACKOFF_MAX

ROOT = Path(__file__).parents[3]
CASES = [case for case in json.loads((ROOT / "tests/retries/cases.json").read_text()) if not case.get("browser")]


def failure_of(case):
    """What the client makes of the response of a case; `None` if it accepts it."""
    if (given := case["response"]) == "none":
        return UnavailableError("unreachable", "")
    body = given["body"] if isinstance(given["body"], str) else json.dumps(given["body"])
    rest = itertools.repeat(b"x" * 2**16) if given.get("endless") else []
    headers = {"Retry-After": given["retryAfter"]} if "retryAfter" in given else {}
    response = httpx.Response(given["status"], headers=headers, content=itertools.chain([body.encode()], rest))
    with httpx.Client(transport=httpx.MockTransport(lambda _: response)) as http:
        exchange = Exchange(BlockingIO(http), "http://broker.invalid", "", Patience(), httpx.Timeout(None))
        request, is_stream = Request("GET", "/"), case.get("request") == "stream"
        try:
            run(exchange.open_stream(request) if is_stream else exchange.fetch(request, lambda body: body["seq"]))
        except UnavailableError as failure:
            return failure
    return None


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_a_case_of_all_clients(case):
    expected, failure = case["expect"], failure_of(case)
    assert (failure is None) == (expected["action"] == "accept")
    if failure is None:
        return
    decision = decide(
        failure,
        is_batch=case.get("request") == "batch",
        request_bytes=case.get("bytes", 100),
        has_met_broker=case.get("hasMetBroker", True),
        can_renew=case.get("canRenew", False),
        probes=case.get("probes", []),
        rejections=case.get("rejections", 0),
        backoff_max=BACKOFF_MAX,
    )
    assert decision.action == expected["action"]
    if decision.action == "retry":
        assert decision.failover == expected.get("failover", False)
        assert decision.new_token == expected.get("newToken", False)
        assert decision.wait * 1000 == expected.get("waitMs", 0)
