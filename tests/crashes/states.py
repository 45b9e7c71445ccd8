"""Lists the states in which a power cut can leave a recorded disk."""

import re
from dataclasses import dataclass, field
from functools import cached_property

from disk import LOST, ZEROS, Disk, Sync, Write, files

IN_TEMPORARY_DATABASE = re.compile(r"data/state/temp-\d+/")


@dataclass
class State:
    disk: Disk
    # What the power cut has done to pending changes, by change.
    damages: dict
    # When the power failed, and what that did to the pending changes. It names the point with the latest promises.
    description: str = ""
    # The promises of every crash point that can leave these files.
    promises: list = field(default_factory=list)
    # Whether the state is among those that reveal a missing sync: all pending changes or all pending writes are
    # lost, or one change is lost just before its sync.
    is_key: bool = False

    @cached_property
    def image(self):
        return self.disk.image(self.damages)


def add_states(states, recording, random, preamble=""):
    """Adds the recording's states to `states`, a dict by their files.

    After a kill, only the changes of the killed process are damaged one by one. Other recordings cover a start's own.
    """
    inherited = recording.disk.pending
    events = [None, *recording.events, None]
    for number, (call, disk, promises) in enumerate(recording.points()):
        last_event, next_event = events[number : number + 2]
        singles = [change for change in disk.pending if change in inherited or not inherited]
        for damages, is_key in choose_damages(disk.pending, singles, last_event, next_event, random):
            key = fingerprint(disk.image(damages))
            state = states.setdefault(key, State(disk, damages))
            state.is_key |= is_key
            if promises not in state.promises:
                state.promises.append(promises)
                state.disk, state.damages = disk, damages
                state.description = preamble + describe(call, damages)


def choose_damages(pending, singles, last_event, next_event, random):
    """Yields the damages of each state of one crash point, and whether that is a key state."""
    yield dict.fromkeys(pending, LOST), True
    yield {}, False
    # File systems that delay their allocations keep names more often than data.
    for damage in [LOST, ZEROS]:
        yield {change: damage for change in pending if isinstance(change, Write)}, True

    # Each change is lost alone at every point. It is also torn at its first and its last point.
    for change in singles:
        is_last_point = next_event is None or (isinstance(next_event, Sync) and change in next_event.changes)
        yield {change: LOST}, is_last_point
        if is_last_point or change is last_event:
            yield from (({change: damage}, False) for damage in change.damages())

    yield {change: random.choice(list(change.damages())) for change in pending if random.random() < 0.5}, False


def fingerprint(image):
    """States count as duplicates if they differ only within temporary databases, which a start deletes unread."""
    return hash(tuple(file for file in files(image).items() if not IN_TEMPORARY_DATABASE.match(file[0])))


def describe(call, damages):
    lines = [f"{damage}: {change.call}" for change, damage in damages.items()] or ["nothing is lost"]
    return "\n    ".join([f"the power fails after {call}", *lines])
