"""The runs whose crash points are searched. Each prepares a disk, and returns its recording with a check."""

import gzip
import json
import secrets
import shutil
import tarfile
from dataclasses import dataclass, replace
from pathlib import Path

import strace
from checks import BackupFile, Command, Member, Protected, SingleNode
from disk import Disk, Write, walk, write_image
from fixtures import (
    LEARNER,
    LONG,
    STABLE_LEADER,
    connect,
    damage,
    files_with,
    fill,
    fill_until_purged,
    lagging_learner,
    log_segments,
    originals,
    publish_and_store,
    remove_database,
    save_backup,
    stop_peer,
    stopped_learner,
    stopped_node,
    stopped_voter,
)
from recording import TRACE, Promises, Recording, record_command, record_node

from node import DATA, DISK, PEER_DATA, SCRATCH, Node, run_command, summarize

RELEASED = Path(__file__).resolve().parent.parent / "it/released"

# Two long messages fill a segment of the log, and make a checkpoint due.
SMALL_SEGMENTS = ["--checkpoint-bytes", "1KiB"]
QUICK_CHECKPOINTS = ["--checkpoint-interval", "100ms"]
# As in src/storage/store/reclaim.rs.
SMALL_SEGMENTS_MAX = 32
RENAMES = "?rename,?renameat,renameat2"


@dataclass(frozen=True)
class Scenario:
    record: object
    # The node is also killed before it syncs a change that matches this pattern, and restarted before the power cut.
    kills: str | None


SCENARIOS = {}


def scenario(kills=None):
    def register(record):
        SCENARIOS[record.__name__.replace("_", "-")] = Scenario(record, kills)

    return register


@scenario(kills=".*")
def first_start():
    recording = begin({})
    with record_node(recording, includes_stop=True) as client:
        client.publish("orders", 1)
        client.publish("orders", 2)
        data_format = client.node.data_format()
    return recording, SingleNode(data_format=data_format)


@scenario()
def first_key():
    recording = begin(stopped_node())
    secret = SCRATCH / "secret"
    secret.write_text(secrets.token_hex())
    with record_node(recording, "--token-secret-file", secret):
        pass
    return recording, Protected()


@scenario(kills=".*")
def appends():
    """Each message fills a segment of the log, and its checkpoint lets the log delete an old one."""
    with Node(DATA, *SMALL_SEGMENTS) as node:
        client = connect(node)
        client.topics = fill_until_purged(node)
        # The topic's row ends up in a segment of its own, which the first recorded checkpoint deletes.
        for text in ["first", "second"]:
            publish_and_store(client, text + 2 * LONG)
        node.stop()

    recording = begin(client.topics)
    oldest = log_segments()[0]
    with record_node(recording, *SMALL_SEGMENTS) as client:
        for text in ["third", "fourth"]:
            publish_and_store(client, text + 2 * LONG)
        client.node.wait_until("the log was purged", lambda: not oldest.exists())
        client.publish("orders", "last")
    return recording, SingleNode()


@scenario()
def checkpoints():
    """The first checkpoint replaces sled's database, and the second deletes segments."""
    recording = begin(stopped_node())
    with record_node(recording, *QUICK_CHECKPOINTS) as client:
        publish_and_store(client, "stored")
        client.delete("news")
        client.node.wait_until("a checkpoint", lambda: not files_with(b"stored", DATA / "state"))
    assert not (DATA / "state/state-1").exists(), "sled's database was not replaced"
    return recording, SingleNode()


@scenario()
def compaction():
    """A checkpoint adds one small segment too many, so half of them are merged."""
    with Node(DATA, *QUICK_CHECKPOINTS) as node:
        client = connect(node)
        for number in range(SMALL_SEGMENTS_MAX):
            publish_and_store(client, f"message {number}.")
        node.stop()

    recording = begin(client.topics)
    with record_node(recording, *QUICK_CHECKPOINTS) as client:
        publish_and_store(client, "one too many")
        client.node.wait_until("the compaction", lambda: len(files_with(b"message ", DATA / "state")) < 20)
    return recording, SingleNode()


@scenario()
def erasure():
    """Several segments of the log are deleted at once, and one of the store is rewritten."""
    recording = begin(stopped_node(*SMALL_SEGMENTS, rounds=3))
    assert len(log_segments()) > 2
    with record_node(recording, "--erase-within", "2s") as client:
        client.delete("billing")
        client.node.wait_until("the erasure", lambda: not files_with(b"billing 0", DATA))
    return recording, SingleNode()


@scenario()
def votes():
    """One of two voters follows, leads and follows again. Each write needs its disk."""
    with Node(PEER_DATA, "--bootstrap", *STABLE_LEADER) as peer:
        recording = begin(stopped_voter(peer))
        with record_node(recording, *STABLE_LEADER) as client:
            for leader in ["2", "1"]:
                run_command("cluster", "transfer-leader", leader, "--data-dir", PEER_DATA)
                client.publish("orders", leader, log_index=client.node.raft_metrics()["committed_index"] + 1)
        peer_image = stop_peer(peer)

    terms = {event.term for event in recording.events if isinstance(event, Promises)}
    assert terms >= {2, 3}, f"the recording lacks a vote: {terms}"
    return recording, Member(peer_image, client.topics)


@scenario()
def join():
    """A new node receives a snapshot."""
    with Node(PEER_DATA, "--bootstrap", *SMALL_SEGMENTS) as peer:
        recording = begin(fill_until_purged(peer))
        with record_node(recording, *LEARNER) as client:
            client.publish("orders", "last")
        return recording, Member(stop_peer(peer), client.topics, LEARNER)


@scenario(kills="state/state-|state/segments/.*rows")
def snapshot():
    """A snapshot replaces the store of a node that has been away."""
    topics = lagging_learner()
    with Node(PEER_DATA) as peer:
        peer.wait_until_ready()
        recording = begin(topics)
        with record_node(recording, *LEARNER) as client:
            client.publish("orders", "last")
        return recording, Member(stop_peer(peer), client.topics, LEARNER)


@scenario()
def resumed_snapshot():
    """A transfer resumes from its journal, which a move to another volume has copied without a sync."""
    topics = lagging_learner()
    with Node(PEER_DATA) as peer:
        peer.wait_until_ready()
        # Only sled makes this call, so the delay keeps the transfer from ending before the node is killed.
        with Node(DATA, *LEARNER, prefix=strace.command(TRACE, "sync_file_range:delay_enter=1s")) as node:
            node.wait_until(
                "it had a journal", lambda: any(p.stat().st_size for p in DATA.glob("incoming/*.journal.*"))
            )

        image = Disk.read(DISK).durable
        staged = {inode: path for path, inode in walk(image) if path.endswith(".staged")}
        copying = tuple(Write(f"copy {path}", inode, 0, image[inode]) for inode, path in staged.items())
        recording = Recording(Disk(image | dict.fromkeys(staged, b""), copying), Promises((topics,)))
        with record_node(recording, *LEARNER) as client:
            client.publish("orders", "last")

        assert any(call.startswith("linkat data/incoming") for call, *_ in recording.points()), "it has not resumed"
        return recording, Member(stop_peer(peer), client.topics, LEARNER)


@scenario()
def repair_of_messages():
    """A damaged message is fetched from another node."""
    with Node(PEER_DATA, "--bootstrap", *SMALL_SEGMENTS) as peer:
        topics = stopped_learner(peer, purged=True).topics
        damaged = damage(files_with(b"orders 0", DATA / "state")[0], b"orders 0")

        recording = begin(topics)
        with record_node(recording, *LEARNER) as client:
            client.node.request("GET", "/topics/orders/messages")
            client.node.wait_until(
                "the repair", lambda: files_with(b"orders 0", DATA / "state") and not damaged.exists()
            )
        return recording, Member(stop_peer(peer), topics, LEARNER, damaged_topic="orders")


@scenario()
def repair_from_peer():
    """A store without its database is set aside, and replaced by a snapshot."""
    with Node(PEER_DATA, "--bootstrap", *SMALL_SEGMENTS) as peer:
        topics = stopped_learner(peer, purged=True).topics
        remove_database()

        recording = begin(topics)
        with record_node(recording, *LEARNER):
            assert (DATA / "state-damaged-1").exists()
        return recording, Member(stop_peer(peer), topics, LEARNER, originals(recording, "state/segments"))


@scenario()
def repair_from_log():
    """A store without its database is set aside, and rebuilt from the log. As on a Windows drive under WSL, the new
    database can't be renamed while it is open."""
    topics = stopped_node()
    remove_database()

    recording = begin(topics)
    with record_node(recording, includes_stop=True, fault=f"{RENAMES}:error=EACCES:when=3") as client:
        client.publish("orders", "last")
    assert (DATA / "state-damaged-1").exists() and list(DATA.glob("state/state-1/snap.*")), "sled was not reopened"
    return recording, SingleNode(originals(recording, "state/segments"))


@scenario()
def repair_of_log():
    """A log that is damaged before the checkpoint is written anew."""
    topics = stopped_node(*SMALL_SEGMENTS, rounds=2)
    damage(log_segments()[0], b"orders 0")

    recording = begin(topics)
    with record_node(recording) as client:
        client.publish("orders", "last")
    assert (DATA / "log-damaged-1").exists()
    return recording, SingleNode(originals(recording, r"log/\d"))


@scenario()
def migration_of_store_1():
    return migrate("b5a8546")


@scenario()
def migration_of_store_2():
    """There is no room for a scratch copy, so sled opens the original files."""
    return migrate("a622645", fault="copy_file_range:error=ENOSPC")


@scenario()
def backup():
    """The new backup replaces one of another cluster, which is kept."""
    path = DISK / "daily.backup"
    path.write_bytes(old := (RELEASED / "a54dd2e7/backup.repl").read_bytes())
    recording = begin({})
    with Node(PEER_DATA) as node:
        fill(node)
        record_command(recording, "backup", "save", "--force", "--data-dir", PEER_DATA, path)

    run_command("backup", "verify", path)
    return recording, BackupFile(path.name, old, path.read_bytes(), originals(recording, path.name))


@scenario()
def restore():
    path = DISK / "daily.backup"
    topics = save_backup(path)
    return interrupt("backup restore", ["--data-dir", DATA, path], topics, path.name)


@scenario()
def restore_from_pipe():
    path = SCRATCH / "daily.backup"
    topics = save_backup(path)
    return interrupt("backup restore", ["--data-dir", DATA, "-"], topics, input=path.read_bytes())


@scenario()
def recover():
    """One of two voters becomes a cluster of its own."""
    with Node(PEER_DATA, "--bootstrap", *STABLE_LEADER) as peer:
        topics = stopped_voter(peer)
    return interrupt("recover", ["--force-new-cluster", "--data-dir", DATA], topics)


@scenario()
def recover_damaged():
    """The identity and the store are unusable, and so is `log/end`. The file system has no hard links."""
    topics = stopped_node()
    remove_database()
    damage(DATA / "node.json", b"cluster")
    (DATA / "log/end").write_text("damaged")
    arguments = ["--force-new-cluster", "--data-dir", DATA]
    return interrupt("recover", arguments, topics, r"node.json|state/segments|log/\d", fault="linkat:error=EPERM")


def clear():
    for path in [DISK, PEER_DATA]:
        shutil.rmtree(path, ignore_errors=True)
    DISK.mkdir()


def begin(topics):
    """Begins a recording on the files that exist now, which count as durable."""
    return Recording(Disk.read(DISK), Promises((topics,)))


def record_restart(disk, promises, check):
    """Records the restart of a node that was killed, and has left this disk."""
    recording = Recording(disk, promises)
    if not isinstance(check, Member):
        with record_node(recording) as client:
            client.confirm_contents()
            assert client.topics in promises.contents
            client.publish("restarted", 1)
        return recording, check

    write_image(check.peer, PEER_DATA)
    with Node(PEER_DATA) as peer:
        peer.wait_until_ready()
        with record_node(recording, *check.arguments) as client:
            client.publish("restarted", 1)
        return recording, replace(check, topics=peer.topics(), peer=stop_peer(peer))


def migrate(release, fault=None):
    with tarfile.open(RELEASED / release / "node.tar.gz") as archive:
        archive.extractall(DISK)
    (DISK / "node").rename(DATA)
    expected = json.loads(gzip.decompress((RELEASED / release / "expected.json.gz").read_bytes()))

    recording = begin({name: summarize(messages) for name, messages in expected["messages"].items()})
    with record_node(recording, fault=fault) as client:
        client.publish("migrated", 1)
    assert "converted the store" in client.node.log.read_text()
    return recording, SingleNode()


def interrupt(name, arguments, topics, preserved=None, input=b"", fault=None):
    recording = begin(topics)
    check = Command(
        name, arguments, recording.disk.image(), input, originals(recording, preserved) if preserved else ()
    )
    record_command(recording, *name.split(), *arguments, input=input, fault=fault)
    return recording, check
