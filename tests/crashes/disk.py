"""A model of a file system that keeps only what POSIX promises.

A change is pending until a sync of its own file or directory. A power cut may lose any pending changes, in any order.
An *image* maps each inode to its content: bytes for a file, and a dict from names to inodes for a directory.
"""

import os
import shutil
from dataclasses import dataclass, replace
from pathlib import Path

ROOT_INODE = 0
LOST, ZEROS = "lost", "zeros"


@dataclass(frozen=True, eq=False)
class Change:
    # The system call, for reports.
    call: str
    inode: int

    def damages(self):
        """What a power cut can make of this change, by name. `None` stands for no change at all."""
        return {LOST: None}


@dataclass(frozen=True, eq=False)
class Write(Change):
    offset: int
    data: bytes

    def apply(self, content):
        return content[: self.offset].ljust(self.offset, b"\0") + self.data + content[self.offset + len(self.data) :]

    def damages(self):
        half = len(self.data) // 2
        return {
            LOST: None,
            ZEROS: replace(self, data=bytes(len(self.data))),
            "first half written": replace(self, data=self.data[:half]),
            "second half written": replace(self, offset=self.offset + half, data=self.data[half:]),
        }


@dataclass(frozen=True, eq=False)
class Resize(Change):
    size: int

    def apply(self, content):
        return content[: self.size].ljust(self.size, b"\0")


@dataclass(frozen=True, eq=False)
class Relink(Change):
    """Changes entries of one directory atomically. `None` removes an entry."""

    entries: dict

    def apply(self, content):
        return {name: inode for name, inode in (content | self.entries).items() if inode is not None}


@dataclass(frozen=True, eq=False)
class Sync:
    call: str
    # The changes that were complete when the call began.
    changes: frozenset


@dataclass(frozen=True)
class Disk:
    durable: dict
    pending: tuple = ()

    @staticmethod
    def read(root):
        """A disk on which the files under `root` are durable."""
        image = {}

        def add(path):
            inode = len(image)
            if path.is_dir():
                image[inode] = {}
                image[inode] = {child.name: add(child) for child in sorted(path.iterdir()) if not child.is_socket()}
            else:
                image[inode] = path.read_bytes()
            return inode

        add(root)
        return Disk(image)

    def after(self, event):
        if isinstance(event, Change):
            return Disk(self.durable, (*self.pending, event))
        synced = [change for change in self.pending if change in event.changes]
        return Disk(apply(self.durable, synced), tuple(change for change in self.pending if change not in synced))

    def image(self, damages=None):
        """The image after a power cut that does these damages, by change. Without any, it is what a process sees."""
        damages = damages or {}
        kept = (change.damages()[damages[change]] if change in damages else change for change in self.pending)
        return apply(self.durable, filter(None, kept))


def apply(image, changes):
    image = dict(image)
    for change in changes:
        image[change.inode] = change.apply(image[change.inode])
    return image


def walk(image, inode=ROOT_INODE, path=""):
    """Yields the path and the inode of each file and directory, parents first."""
    for name, child in sorted(image[inode].items()):
        yield path + name, child
        if isinstance(image[child], dict):
            yield from walk(image, child, f"{path}{name}/")


def files(image):
    """The content of each path. That of a directory is `None`."""
    return {path: None if isinstance(image[inode], dict) else image[inode] for path, inode in walk(image)}


def write_image(image, root: Path):
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir()
    written = {}
    for path, inode in walk(image):
        if isinstance(image[inode], dict):
            (root / path).mkdir()
        elif inode in written:
            os.link(written[inode], root / path)
        else:
            written[inode] = root / path
            written[inode].write_bytes(image[inode])
