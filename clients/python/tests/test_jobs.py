"""Jobs that are repeated, go on from a checkpoint, or have nothing to say."""

import itertools
import os
import subprocess
import sys
from pathlib import Path

import pytest
from nodes import until
from repl_broker import NewMessage, PipeResult

FIRST_RUN = """
import sys, threading
from repl_broker import Client, NewMessage

url, topic, keys = sys.argv[1:]

def lines():
    yield from (NewMessage(n, key=f"line-{n}" if keys == "own" else None) for n in [1, 2, 3])
    threading.Event().wait()

Client(url).pipe(topic, lines())
"""


@pytest.fixture(scope="module")
def node(start_for_session):
    return start_for_session()


def kill_after_three_lines(node, topic, keys="numbered"):
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1] / "src")}
    with subprocess.Popen([sys.executable, "-c", FIRST_RUN, node.url, topic, keys], env=environment) as job:
        try:
            until(lambda: len(node.values(topic)) == 3)
        finally:
            job.kill()


def test_a_job_that_resumes_is_told_to_append_and_then_repeats_nothing(client, node, topic, caplog):
    kill_after_three_lines(node, topic)
    assert client.pipe(topic, [4, 5]).reason == "lost"
    assert client.pipe(topic, [1, 5], append=True) == PipeResult(stopped=False)
    assert node.outcome(topic) == ([1, 2, 3, 1, 5], None)
    assert client.pipe(topic, [6], append=True).reason == "already-ended"
    [warning] = caplog.messages
    assert topic in warning
    assert "append=True" in warning


def test_a_job_of_0_3_0_with_keys_of_its_own_resumes_without_the_option(client, node, topic):
    kill_after_three_lines(node, topic, "own")
    assert not client.pipe(topic, [NewMessage(n, key=f"line-{n}") for n in [3, 4]]).stopped
    assert node.outcome(topic) == ([1, 2, 3, 4], None)


def test_a_writer_that_loses_after_it_has_stored_a_piece_does_not_warn(client, node, topic, caplog):
    def source():
        yield 1
        until(lambda: node.values(topic))
        node.request("POST", f"/topics/{topic}", {"key": "piece-2", "value": "other"})
        yield 2

    assert (client.pipe(topic, source()).reason, caplog.messages) == ("lost", [])


def test_a_writer_counts_its_messages_with_each_part_and_the_final_one(client, node, topic):
    def source():
        yield from ["first", "x" * 70_000]
        until(lambda: len(node.values(topic)) == 8)
        node.request("POST", f"/topics/{topic}?writerSeq=9", {"value": "another writer's"})

    assert client.pipe(topic, source()).reason == "lost"
    assert node.values(topic)[8:] == ["another writer's"]


def test_an_empty_answer_is_whole(client, node, topic, caplog):
    assert not client.pipe(topic, []).stopped
    assert node.outcome(topic) == ([], None)
    [warning] = caplog.messages
    assert "is empty" in warning


def test_the_other_branch_of_a_tee_is_read_to_its_end(client, node, topic):
    node.request("POST", f"/topics/{topic}", {"value": None, "end": True})
    shown, stored = itertools.tee(n for n in range(5_000))
    assert client.pipe(topic, shown).stopped
    assert list(stored) == [*range(5_000)]
