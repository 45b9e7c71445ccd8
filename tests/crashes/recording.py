"""Records a process: its file operations and what it has promised, in order."""

import re
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import strace
from disk import Disk, files, write_image
from operations import Translator

from node import DATA, DISK, SCRATCH, Node, request_ports, run_command

TRACE = SCRATCH / "trace"

# Frames of the peer protocol: see src/rpc/frame.rs. A vote begins with its term, which is one byte below 128.
VOTE_REQUEST = re.compile(rb"\xb1\x01\x02(?P<id>.{8}).{8}(?P<term>.)", re.DOTALL)
RESPONSE = re.compile(rb"\xb1\x02\x00(?P<id>.{8}).{8}(?P<term>.)", re.DOTALL)


@dataclass(frozen=True)
class Promises:
    """What must hold after a power cut."""

    # The node must have one of these contents. There are several while a write is in flight.
    contents: tuple = ({},)
    # The ids of the cluster and the node, once a client has seen them.
    identity: tuple | None = None
    # The term of the last vote that the node has sent.
    term: int = 0
    # The last entry of the log that holds an acknowledged message.
    log_index: int = 0
    # Whether a restore has begun to read its backup.
    has_read_backup: bool = False
    # Whether the scenario has ended. For a command, that means that it has reported its success.
    is_done: bool = False


@dataclass
class Recording:
    disk: Disk
    # The promises at the start.
    promises: Promises
    # Changes, syncs, and the promises that apply from then on.
    events: list = field(default_factory=list)

    def points(self):
        """Yields each crash point: the last file operation, the disk and the promises."""
        call, disk, promises = "the start", self.disk, self.promises
        yield call, disk, promises
        for event in self.events:
            if isinstance(event, Promises):
                promises = event
            else:
                call, disk = event.call, disk.after(event)
            yield call, disk, promises


class Client:
    """Sends requests to a node one at a time, and notes what each response promises."""

    def __init__(self, node, promises):
        self.node = node
        self.topics = promises.contents[0]
        # By a request's port: the promises that change when the node reads the request, and when it responds.
        self.on_request, self.on_response = {}, {}

    def confirm_identity(self):
        self.send("GET", "/livez", None, {}, {"identity": self.node.identity()})

    def confirm_contents(self):
        self.topics = self.node.topics()
        self.send("GET", "/topics", None, {}, {"contents": (self.topics,)})

    def publish(self, topic, value, **promises):
        messages = self.topics.get(topic, [])
        self.write("POST", topic, {"value": value}, {topic: [*messages, (len(messages) + 1, value)]}, promises)

    def delete(self, topic):
        self.write("DELETE", topic, None, {topic: None}, {})

    def write(self, method, topic, body, changes, promises):
        old = self.topics
        self.topics = {name: messages for name, messages in (old | changes).items() if messages is not None}
        in_flight, acknowledged = {"contents": (old, self.topics)}, {"contents": (self.topics,)}
        self.send(method, f"/topics/{topic}", body, in_flight, acknowledged | promises)

    def send(self, method, path, body, on_request, on_response):
        port = next(request_ports)
        self.on_request[port], self.on_response[port] = on_request, on_response
        self.node.expect(method, path, body, port)


@contextmanager
def record_node(recording, *arguments, includes_stop=False, fault=None):
    """Runs a node on the recording's disk until the end of the block, and yields its client."""
    write_image(recording.disk.image(), DISK)
    with Node(DATA, *arguments, prefix=strace.command(TRACE, fault)) as node:
        client = Client(node, recording.promises)
        client.confirm_identity()
        yield client
        client.send("GET", "/livez", None, {}, {"is_done": True})
        # A kill could interrupt a call, and the trace wouldn't say whether that had an effect.
        node.stop()

    read_trace(recording, client.on_request, client.on_response)
    if not includes_stop:
        last = next(event for event in recording.events if isinstance(event, Promises) and event.is_done)
        del recording.events[recording.events.index(last) + 1 :]


def record_command(recording, *arguments, input=b"", fault=None):
    write_image(recording.disk.image(), DISK)
    run_command(*arguments, prefix=strace.command(TRACE, fault, ["read", "pread64"]), input=input)
    read_trace(recording, {}, {})
    recording.events.append(replace(recording.promises, is_done=True))


def read_trace(recording, on_request, on_response):
    translator = Translator(recording.disk, DISK)
    calls = list(strace.parse(TRACE))
    timeline = [(call.ended, event) for call in calls for event in translator.translate(call)]
    timeline += find_promises(calls, on_request, on_response)

    recording.disk = translator.initial_disk()
    promises = recording.promises
    for _, event in sorted(timeline, key=lambda timed: timed[0]):
        if isinstance(event, dict):
            event = promises = replace(promises, **event)
        recording.events.append(event)

    # These checks fail if the program makes a call that the translator doesn't know.
    modelled, real = files(translator.image), files(Disk.read(DISK).durable)
    different = [path for path in modelled.keys() | real.keys() if modelled.get(path, 0) != real.get(path, 0)]
    assert not different, f"the recording differs from the real files: {different}"
    assert not on_request and not on_response, "the recording lacks a request or a response"


def find_promises(calls, on_request, on_response):
    """Yields lines of the trace, each with the promises that change there. A message counts once its call begins."""
    vote_requests = set()
    for call in calls:
        if call.name in ("read", "pread64") and is_backup(call.arguments[0]):
            yield call.began, {"has_read_backup": True}

        socket = re.search(r"<TCP:\[.*:(\d+)\]>", call.arguments[0])
        if not socket:
            continue

        port = int(socket[1])
        if call.name == "recvfrom":
            if port in on_request:
                yield call.began, on_request.pop(port)
            vote_requests.update((socket[0], frame["id"]) for frame in VOTE_REQUEST.finditer(call.data()))
        elif port in on_response:
            yield call.began, on_response.pop(port)
        else:
            responses = (f for f in RESPONSE.finditer(call.data()) if (socket[0], f["id"]) in vote_requests)
            for frame in [*VOTE_REQUEST.finditer(call.data()), *responses]:
                yield call.began, {"term": ord(frame["term"])}


def is_backup(argument):
    """A restore reads its backup from a file or from standard input."""
    number, path = strace.descriptor(argument)
    return number == "0" or path.endswith(".backup")
