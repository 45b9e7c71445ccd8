"""How much later the tokens of many responses reach a subscriber than those of a single response."""

import re
import time
from argparse import Namespace
from collections.abc import Iterator
from statistics import quantiles
from urllib.request import urlopen

from jobs.responses import MODEL, TOKENS
from servers import Node

from bench import TRIAL_SECONDS_MAX, Bench, Figures, Row, Side, Worker, alternate, expect

# The responses that one process must handle, and the goal.
RESPONSES = {"typescript": (200, 500), "python": (100, 200)}
LATER_MS_MAX = 50
DUE = re.compile(rb'"due": ?([\d.]+)')


def run(options: Namespace) -> Iterator[Row]:
    for language in options.languages:
        with Bench(options) as bench:
            node = Node(bench)
            sides = [side_of(bench, language, node, responses) for responses in [1, *RESPONSES[language]]]
            single, *results = alternate(*sides, warm_ups=1, trials=3)

        for responses, many, target in zip(RESPONSES[language], results, ["required", "goal"], strict=True):
            for figure in ["p50", "p99"]:
                name = f"{language}: {responses} responses, {figure} of a token's delay, ms"
                yield Row(name, many[figure], single[figure], "one response", is_delay=True, **{target: LATER_MS_MAX})


def side_of(bench: Bench, language: str, node: Node, responses: int) -> Side:
    worker = Worker(
        bench, language, "responses", side="pipe", url=node.url, responses=responses, tokens=TOKENS, **MODEL
    )
    count = responses * TOKENS

    def side(name: str) -> Figures:
        delays: list[float] = []

        # A delay counts from when the token was due, so a process that falls behind its model doesn't look fast.
        def receive() -> None:
            rest = b""
            while len(delays) < count and time.monotonic() < deadline and (chunk := stream.read1()):
                now_ms = time.monotonic() * 1000
                lines, _, rest = (rest + chunk).rpartition(b"\n")
                delays.extend(now_ms - float(due) for due in DUE.findall(lines))

        deadline = time.monotonic() + TRIAL_SECONDS_MAX
        with urlopen(f"{node.url}/sse?match={name}:*") as stream:
            worker.trial(name, receive)

        expect(len(delays), count)
        percentiles = quantiles(delays, n=100, method="inclusive")
        return {"p50": percentiles[49], "p99": percentiles[98]}

    return side
