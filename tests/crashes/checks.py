"""Checks a state that a power cut has left. Each check raises `Violation` if a promise is broken."""

import re
from contextlib import ExitStack
from dataclasses import dataclass

from disk import Disk, files, write_image

from node import DATA, DISK, PEER_DATA, Node, Violation, run_command

# The topic of the publish that a node must accept after its start.
PROBE = "probe"


@dataclass(frozen=True)
class SingleNode:
    """The node starts by itself, with its identity and exactly the acknowledged topics and messages."""

    # The paths and contents of files that are set aside, and must therefore always exist under some name.
    preserved: tuple = ()
    # The data format with which a new cluster begins.
    data_format: int | None = None

    def check(self, state):
        check_preserved(state.image, self.preserved)
        write_image(state.image, DISK)
        with Node(DATA) as node:
            if self.data_format and (found := node.data_format()) != self.data_format:
                raise Violation(f"the cluster has begun with data format {found} instead of {self.data_format}")
            check_serves(node, state.promises)
        check_undamaged(self.preserved)


@dataclass(frozen=True)
class Protected:
    """Once the node has served with a key, it doesn't start without one."""

    def check(self, state):
        write_image(state.image, DISK)
        with Node(DATA) as node:
            if node.refuses_to_start():
                if "--insecure" not in node.output():
                    raise Violation(f"the node refuses to start without naming `--insecure`:\n{node.output()}")
            elif any(promises.identity for promises in state.promises):
                raise Violation("the node has required credentials, but now serves without them")


@dataclass(frozen=True)
class Member:
    """The node has its votes and entries before it reaches its peer. It then catches up, and serves."""

    # The image of the peer's data directory at the end of the recording, and the topics in it.
    peer: dict
    topics: dict
    arguments: tuple = ()
    preserved: tuple = ()
    # A topic with a message that was damaged before the recording. Reading it fails until the node has repaired it.
    damaged_topic: str | None = None

    def check(self, state):
        check_preserved(state.image, self.preserved)
        write_image(state.image, DISK)
        write_image(self.peer, PEER_DATA)

        with ExitStack() as nodes:
            # A node needs its peer to start only if it is new, or if its store was damaged before the recording.
            if self.preserved or not (DATA / "node.json").exists():
                nodes.enter_context(Node(PEER_DATA)).raft_metrics()
                node = nodes.enter_context(Node(DATA, *self.arguments))
            else:
                node = nodes.enter_context(Node(DATA, *self.arguments))
                check_log(node, state.promises)
                nodes.enter_context(Node(PEER_DATA))

            if self.damaged_topic:
                path = f"/topics/{self.damaged_topic}/messages"
                node.wait_until("the repair", lambda: node.request("GET", path)[0] == 200)
            check_serves(node, state.promises, self.topics)
        check_undamaged(self.preserved)


@dataclass(frozen=True)
class Command:
    """After an interrupted command, the node has all data, or refuses to start and names the command to repeat."""

    name: str
    arguments: tuple
    # The image of the disk before the command.
    before: dict
    input: bytes = b""
    preserved: tuple = ()

    def check(self, state):
        check_preserved(state.image, self.preserved)
        write_image(state.image, DISK)
        is_done = any(promises.is_done for promises in state.promises)
        has_read_backup = any(promises.has_read_backup for promises in state.promises)

        # Until the command has read a backup or changed something, the node needn't know of it.
        if is_done or has_read_backup or has_changed(data_files(self.before), data_files(state.image)):
            with Node(DATA) as node:
                if is_done or not node.refuses_to_start():
                    return check_serves(node, state.promises)
                if f"`repl {self.name}" not in node.output():
                    raise Violation(f"the node refuses to start without naming `repl {self.name}`:\n{node.output()}")

        run_command(*self.name.split(), *self.arguments, input=self.input)
        check_preserved(Disk.read(DISK).durable, self.preserved)
        with Node(DATA) as node:
            check_serves(node, state.promises)


@dataclass(frozen=True)
class BackupFile:
    """The file is the old backup or the new one, and the new one once the command has succeeded."""

    path: str
    old: bytes
    new: bytes
    preserved: tuple = ()

    def check(self, state):
        check_preserved(state.image, self.preserved)
        is_done = any(promises.is_done for promises in state.promises)
        if files(state.image).get(self.path) not in ([self.new] if is_done else [self.old, self.new]):
            raise Violation(f"{self.path} is missing, incomplete or outdated")


def check_serves(node, all_promises, caught_up=None):
    identity = node.identity()
    # A node has applied all earlier writes when it acknowledges one.
    node.expect("POST", f"/topics/{PROBE}", {"value": 1})
    topics = node.topics()
    del topics[PROBE]

    for promises in all_promises:
        if promises.identity not in (None, identity):
            raise Violation(f"the node was {promises.identity}, but is now {identity}")
        allowed = [caught_up] if caught_up else promises.contents
        if topics not in allowed:
            raise Violation(f"the node has {count(topics)} instead of {' or '.join(map(count, allowed))}")


def check_log(node, all_promises):
    found = node.raft_metrics()
    for promises in all_promises:
        if found["term"] < promises.term or found.get("last_log_index", 0) < promises.log_index:
            raise Violation(f"the node has sent term {promises.term} and entry {promises.log_index}, but has {found}")


def check_undamaged(expected_damage):
    """A node that repairs itself would hide a missing sync."""
    if not expected_damage and (damaged := [path.name for path in DATA.glob("*-damaged-*")]):
        raise Violation(f"the node has found damage, and moved it to {damaged}")


def count(topics):
    return str({name: len(messages) for name, messages in topics.items()})


def check_preserved(image, preserved):
    existing = set(files(image).values())
    for path, content in preserved:
        if content not in existing:
            raise Violation(f"the former {path} exists under no name")


def has_changed(before, after):
    """New files beside an existing node, such as copies that are set aside, don't change what it starts with."""
    return not before.items() <= after.items() if "data/node.json" in before else before != after


def data_files(image):
    """The files, without those that merely opening a data directory creates."""
    is_incidental = re.compile(r"/(lock|ballast|temp-\d+/.*)$").search
    return {path: content for path, content in files(image).items() if content is not None and not is_incidental(path)}
