"""Runs a command under strace, and parses its system calls."""

import re
from dataclasses import dataclass

# A question mark allows for architectures that lack a call.
CALLS = [
    "?open",
    "openat",
    "?mkdir",
    "mkdirat",
    "?rename",
    "?renameat",
    "renameat2",
    "?link",
    "linkat",
    "?unlink",
    "unlinkat",
    "?rmdir",
    "fcntl",
    "lseek",
    "write",
    "writev",
    "pwrite64",
    "copy_file_range",
    "ftruncate",
    "fallocate",
    "fsync",
    "fdatasync",
    "sendto",
    "recvfrom",
]

UNFINISHED = " <unfinished ...>"
RESUMED = re.compile(r"<\.\.\. \w+ resumed>")
COMPLETE = re.compile(r"(\w+)\((.*)\) += (\d+|0x\w+)")


@dataclass(frozen=True)
class Call:
    """A call that has succeeded."""

    name: str
    # As strace has printed them, with strings and paths in hexadecimal.
    arguments: list
    result: int
    # The lines of the trace at which the call began and ended. Calls of other threads may lie in between.
    began: int
    ended: int

    def data(self):
        """The bytes that were read or written."""
        return b"".join(map(decode, re.findall(r'"([^"]*)"', ",".join(self.arguments))))[: self.result]


def command(trace, fault=None, more_calls=()):
    """The words that precede a traced command. `fault` makes calls fail, in the syntax of strace's `--inject`."""
    options = ["--follow-forks", "--seccomp-bpf", "-yy", "-xx", "--string-limit=16777216", "--signal=none"]
    if fault:
        options.append(f"--inject={fault}")
    return ["strace", *options, f"--trace={','.join([*CALLS, *more_calls])}", f"--output={trace}"]


def parse(trace):
    """Yields the calls in the order in which they have ended."""
    unfinished = {}
    for number, line in enumerate(trace.read_text().splitlines()):
        thread, text = line.split(maxsplit=1)
        began = number
        if text.endswith(UNFINISHED):
            unfinished[thread] = number, text.removesuffix(UNFINISHED)
            continue
        if resumed := RESUMED.match(text):
            began, start = unfinished.pop(thread)
            text = start + text[resumed.end() :]

        if call := COMPLETE.match(text):
            yield Call(call[1], call[2].split(", "), int(call[3], 0), began, number)


def decode(hexadecimal):
    return bytes.fromhex(hexadecimal.replace("\\x", ""))


def string(argument):
    return decode(argument.strip('"')).decode()


def descriptor(argument):
    """The number and the path of a descriptor. The path of a socket or a pipe is its description."""
    number, path = re.match(r"(\w+)<(.*)>", argument).groups()
    return number, decode(path.split("<")[0]).decode() if path.startswith("\\x") else path
