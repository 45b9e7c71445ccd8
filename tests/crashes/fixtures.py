"""Prepares the data directories with which the scenarios begin."""

import os
import re
import shutil
from pathlib import Path

from disk import Disk, files
from recording import Client, Promises

from node import DATA, PEER_DATA, PORTS, Node, run_command

LONG = "x" * 500
JOIN = ["--join", f"127.0.0.1:{PORTS[PEER_DATA] + 1}"]
LEARNER = (*JOIN, "--learner")
STABLE_LEADER = ["--election-timeout", "5s"]


def connect(node):
    node.wait_until_ready()
    return Client(node, Promises())


def fill(node, rounds=1):
    client = connect(node)
    for number in range(rounds):
        for topic in ["orders", "billing"]:
            client.publish(topic, f"{topic} {number} {LONG}")
    return client.topics


def publish_and_store(client, text):
    client.publish("news", text)
    client.node.wait_until("a checkpoint", lambda: files_with(text.encode(), DATA / "state"))


def fill_until_purged(node):
    topics = fill(node, rounds=6)
    node.wait_until("the log was purged", lambda: node.raft_metrics()["purged_index"] > 0)
    return topics


def stopped_node(*arguments, rounds=1):
    with Node(DATA, *arguments) as node:
        topics = fill(node, rounds)
        node.stop()
    return topics


def stopped_voter(peer):
    peer.wait_until_ready()
    with Node(DATA, *JOIN, *STABLE_LEADER) as node:
        node.wait_until_ready()
        node.wait_until("it was a voter", lambda: node.expect("GET", "/cluster")["nodes"][1]["role"] == "follower")
        topics = fill(node)
        node.stop()
    return topics


def stopped_learner(peer, purged=False):
    """Returns a client of the peer."""
    client = connect(peer)
    client.topics = fill_until_purged(peer) if purged else fill(peer)
    with Node(DATA, *LEARNER) as node:
        node.stop()
    return client


def lagging_learner():
    """Leaves a learner that lacks a deletion, which its peer has purged from the log. Returns the peer's topics."""
    with Node(PEER_DATA, "--bootstrap", "--erase-within", "1s") as peer:
        client = stopped_learner(peer)
        known = peer.raft_metrics()["last_log_index"]
        client.delete("billing")
        peer.wait_until("the log was purged", lambda: peer.raft_metrics()["purged_index"] > known)
    return client.topics


def stop_peer(peer):
    """Kills the peer, and returns the image of its data directory."""
    peer.kill()
    return Disk.read(PEER_DATA).durable


def save_backup(path):
    path.unlink(missing_ok=True)
    with Node(PEER_DATA) as node:
        topics = fill(node)
        run_command("backup", "save", "--data-dir", PEER_DATA, path)
    return topics


def log_segments():
    return sorted(DATA.glob("log/*.seg"))


def files_with(text, folder):
    def contains(path):
        try:
            return path.is_file() and text in path.read_bytes()
        except FileNotFoundError:
            return False

    # Unlike `rglob`, this ignores directories that the node removes meanwhile.
    return list(filter(contains, (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)))


def damage(path, text):
    path.write_bytes(path.read_bytes().replace(text, text.upper()))
    return path


def remove_database():
    for database in DATA.glob("state/state-*"):
        shutil.rmtree(database)


def originals(recording, pattern):
    """The paths and contents of the matching files at the start of a recording."""
    found = tuple(file for file in files(recording.disk.image()).items() if file[1] and re.search(pattern, file[0]))
    assert found, f"no file matches {pattern}"
    return found
