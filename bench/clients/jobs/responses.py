"""LLM responses through `pipe`, beside a loop around `publishAll`."""

from argparse import Namespace
from collections.abc import Iterator

from servers import Node, storing

from bench import Bench, Row, Side, Worker, alternate

# Responses start one after another within `spreadMs`, so that their tokens don't all arrive at the same moment.
MODEL = {"intervalMs": 20, "spreadMs": 250}
TOKENS = 100


def run(options: Namespace) -> Iterator[Row]:
    for language in options.languages:
        for responses, tokens in [(10, TOKENS // 2), (100, TOKENS)]:
            with Bench(options) as bench:
                node = Node(bench)
                sides = [side_of(bench, language, node, responses, tokens, side) for side in ["pipe", "loop"]]
                ours, loop = alternate(*sides, warm_ups=1, trials=3)

            name = f"{language}: {responses} responses, a token, µs"
            targets = {"required": 3, "goal": 1.5} if responses == 100 else {}
            yield Row(name, ours["cpu"], loop["cpu"], "publishAll loop", **targets)


def side_of(bench: Bench, language: str, node: Node, responses: int, tokens: int, side: str) -> Side:
    worker = Worker(bench, language, "responses", side=side, url=node.url, responses=responses, tokens=tokens, **MODEL)
    # Each response ends with a final message.
    return storing(worker, node, responses * (tokens + 1))
