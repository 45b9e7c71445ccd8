"""Translates system calls into the changes and syncs of the model."""

import os
from dataclasses import dataclass
from pathlib import Path

from disk import ROOT_INODE, Disk, Relink, Resize, Sync, Write
from strace import descriptor, string


@dataclass
class OpenFile:
    inode: int
    appends: bool
    position: int = 0


class Translator:
    """Follows a process that runs on `disk`, whose files are under `root`. It ignores all other files."""

    def __init__(self, disk, root):
        self.root = root
        self.initial = disk
        # What the process sees.
        self.image = disk.image()
        # The content with which each new inode begins.
        self.new_inodes = {}
        self.open_files = {}
        # The line of the trace at which each pending change was complete.
        self.pending = dict.fromkeys(disk.pending, -1)

    def initial_disk(self):
        """The disk before the first call. It already has the new inodes, although no directory names them yet."""
        return Disk(self.initial.durable | self.new_inodes, self.initial.pending)

    def translate(self, call):
        events = list(self.events(call))
        for event in events:
            if not isinstance(event, Sync):
                self.image[event.inode] = event.apply(self.image[event.inode])
                self.pending[event] = call.ended
        return events

    def events(self, call):
        match call.name, call.arguments:
            case "open", [path, flags, *_]:
                return self.open(absolute(None, path), flags, call.result)
            case "openat", [base, path, flags, *_]:
                return self.open(absolute(base, path), flags, call.result)
            case "mkdir", [path, _]:
                return self.create(absolute(None, path), {})
            case "mkdirat", [base, path, _]:
                return self.create(absolute(base, path), {})
            case "unlink" | "rmdir", [path]:
                return self.remove(absolute(None, path))
            case "unlinkat", [base, path, _]:
                return self.remove(absolute(base, path))
            case "rename" | "link", [old, new]:
                return self.link(call.name, absolute(None, old), absolute(None, new))
            case "renameat" | "renameat2" | "linkat", [old_base, old, new_base, new, *_]:
                return self.link(call.name, absolute(old_base, old), absolute(new_base, new))
            case "copy_file_range", [source, "NULL", target, "NULL", *_] if self.is_modelled(target):
                return self.copy(source, target, call.result)
            case _, [file, *_] if self.is_modelled(file):
                return self.use_descriptor(call)
        return []

    def use_descriptor(self, call):
        number, path = descriptor(call.arguments[0])
        file, name = self.open_files[number], self.relative(path)
        match call.name, call.arguments[1:]:
            case "write" | "writev", _:
                offset = len(self.image[file.inode]) if file.appends else file.position
                file.position = offset + call.result
                yield from self.write(name, file.inode, offset, call.data())
            case "pwrite64", [_, _, offset]:
                yield from self.write(name, file.inode, int(offset), call.data())
            case "ftruncate", [size]:
                yield from self.resize(name, file.inode, int(size))
            case "fallocate", [mode, offset, length] if "PUNCH_HOLE" in mode:
                hole = self.image[file.inode][int(offset) :][: int(length)]
                yield from self.write(name, file.inode, int(offset), bytes(len(hole)))
            case "fsync" | "fdatasync", _:
                earlier = (change for change, ended in self.pending.items() if ended < call.began)
                yield Sync(f"{call.name} {name}", frozenset(change for change in earlier if change.inode == file.inode))
            case "lseek", _:
                file.position = call.result
            case "fcntl", [command, *_] if command.startswith("F_DUPFD"):
                self.open_files[str(call.result)] = file

    def open(self, path, flags, number):
        if not path.is_relative_to(self.root):
            return []

        if "O_TMPFILE" in flags:
            changes, inode = [], self.new_inode(b"")
        elif (inode := self.find(path)) is None:
            changes = self.create(path, b"")
            inode = changes[0].entries[path.name]
        else:
            changes = self.resize(self.relative(path), inode, 0) if "O_TRUNC" in flags else []
        self.open_files[str(number)] = OpenFile(inode, appends="O_APPEND" in flags)
        return changes

    def create(self, path, content):
        if not path.is_relative_to(self.root):
            return []
        return [Relink(f"create {self.relative(path)}", self.find(path.parent), {path.name: self.new_inode(content)})]

    def remove(self, path):
        # Sockets are not in the model.
        if not path.is_relative_to(self.root) or self.find(path) is None:
            return []
        return [Relink(f"remove {self.relative(path)}", self.find(path.parent), {path.name: None})]

    def link(self, name, old, new):
        """A rename is atomic only within a directory. Otherwise, each of the two directories can lose its part."""
        if not new.is_relative_to(self.root):
            return []

        call = f"{name} {self.relative(old)} to {self.relative(new)}"
        source, target, added = self.find(old.parent), self.find(new.parent), {new.name: self.find(old)}
        if name.startswith("link"):
            return [Relink(call, target, added)]
        if source == target:
            return [Relink(call, target, {old.name: None} | added)]
        return [
            Relink(f"{call}: the new name", target, added),
            Relink(f"{call}: the old name", source, {old.name: None}),
        ]

    def copy(self, source, target, length):
        reader = self.open_files[descriptor(source)[0]]
        number, path = descriptor(target)
        writer = self.open_files[number]

        data = self.image[reader.inode][reader.position :][:length]
        changes = self.write(self.relative(path), writer.inode, writer.position, data)
        reader.position += length
        writer.position += length
        return changes

    def write(self, name, inode, offset, data):
        """Leaves out the ends of a write that change nothing, since those bytes aren't unsynced data."""
        old = self.image[inode][offset:][: len(data)]
        start = len(os.path.commonprefix([old, data]))
        end = len(data)
        if len(old) == len(data):
            end -= len(os.path.commonprefix([old[::-1], data[::-1]]))
        if start >= end:
            return []
        return [Write(f"write {len(data)} bytes at {offset} of {name}", inode, offset + start, data[start:end])]

    def resize(self, name, inode, size):
        return [Resize(f"truncate {name} to {size} bytes", inode, size)] if size != len(self.image[inode]) else []

    def new_inode(self, content):
        inode = len(self.image)
        self.image[inode] = self.new_inodes[inode] = content
        return inode

    def find(self, path):
        inode = ROOT_INODE
        for name in path.relative_to(self.root).parts:
            inode = self.image[inode].get(name)
        return inode

    def is_modelled(self, argument):
        return Path(descriptor(argument)[1]).is_relative_to(self.root)

    def relative(self, path):
        return Path(path).relative_to(self.root)


def absolute(base, path):
    return Path(descriptor(base)[1] if base else os.getcwd(), string(path))
