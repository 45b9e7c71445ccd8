"""LLM responses through `pipe`: the client beside a loop around `publishAll`, and the node beside the last release."""

from argparse import Namespace
from collections.abc import Iterator

from servers import Node, storing

from bench import Bench, Figures, Row, Side, Worker, alternate

# Responses start one after another within `spreadMs`, so that their tokens don't all arrive at the same moment.
MODEL = {"intervalMs": 20, "spreadMs": 250}
TOKENS = 100
FSYNCS = "repl_log_fsync_duration_seconds_count"


def run(options: Namespace) -> Iterator[Row]:
    for language in options.languages:
        for responses, tokens in [(10, TOKENS // 2), (100, TOKENS)]:
            with Bench(options) as bench:
                node, old_node = Node(bench), Node(bench, program=options.old_program)
                ours, loop, old, old_client = alternate(
                    side_of(bench, language, node, responses, tokens, side="pipe"),
                    side_of(bench, language, node, responses, tokens, side="loop"),
                    side_of(bench, "typescript", old_node, responses, tokens, side="own-requests"),
                    side_of(bench, language, old_node, responses, tokens, side="pipe", clients="released"),
                    warm_ups=1,
                    rounds=3,
                )

            name = f"{language}: {responses} responses,"
            client_targets, node_targets = ([3, 1.5], [0.25, 0.1]) if responses == 100 else ([], [])
            yield Row(f"{name} a token, µs", ours["cpu"], loop["cpu"], "publishAll loop", *client_targets)
            for figure, what in [("server", "a token in the node, µs"), ("fsyncs", "the node's fsyncs")]:
                yield Row(f"{name} {what}", ours[figure], old[figure], "0.9.0, on time", *node_targets)
                yield Row(f"{name} {what}", ours[figure], old_client[figure], "0.9.0's client")


def side_of(bench: Bench, language: str, node: Node, responses: int, tokens: int, **settings: str) -> Side:
    worker = Worker(bench, language, "responses", url=node.url, responses=responses, tokens=tokens, **MODEL, **settings)
    # Each response ends with a final message.
    store = storing(worker, node, responses * (tokens + 1))

    def side(name: str) -> Figures:
        before = node.metric(FSYNCS)
        return store(name) | {"fsyncs": node.metric(FSYNCS) - before}

    return side
