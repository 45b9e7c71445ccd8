"""What all jobs share: processes, alternating trials and the rows of the table.

A job is a module in jobs/ whose `run` yields rows. Each side of a comparison is a worker: a process that runs one trial
for each line on its standard input, and then prints a line of JSON. Its CPU time is read from outside.
"""

import json
import select
import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
TRIAL_SECONDS_MAX = 120

Figures = dict[str, float]
# Runs one trial. Its argument is a name that no other trial has, for use in the names of topics.
Side = Callable[[str], Figures]


@dataclass
class Row:
    name: str
    ours: float
    theirs: float
    peer: str
    required: float | None = None
    goal: float | None = None
    # Delays are compared by their difference, and all other figures by their ratio.
    is_delay: bool = False

    @property
    def result(self) -> float:
        return self.ours - self.theirs if self.is_delay else self.ours / self.theirs

    def misses(self, limit: float | None) -> bool:
        return limit is not None and self.result > limit


class Bench(ExitStack):
    """Owns the processes and files of one comparison."""

    def __init__(self, options: Namespace) -> None:
        super().__init__()
        self.options = options

    def new_folder(self) -> Path:
        # Not in /tmp, where an fsync may cost nothing.
        return Path(self.enter_context(tempfile.TemporaryDirectory(dir=self.options.installed.resolve())))

    def start(self, *command: object, **options: object) -> subprocess.Popen[bytes]:
        process = self.enter_context(subprocess.Popen([str(word) for word in command], **options))
        self.callback(process.kill)
        return process


class Worker:
    def __init__(self, bench: Bench, language: str, job: str, **settings: object) -> None:
        project = bench.options.installed.resolve() / "project"
        command = {
            "typescript": ["node", HERE / f"typescript/{job}.js"],
            "python": [project / "venv/bin/python", HERE / f"python/{job.replace('-', '_')}.py"],
            "go": [project / "go-worker"],
        }[language]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = bench.start(*command, json.dumps(settings), cwd=project, **pipes)
        expect(self._read(), "ready")

    def trial(self, name: str, meanwhile: Callable[[], object] = lambda: None) -> tuple[float, Any]:
        """Returns the CPU time of a trial in µs, and its result."""
        before = cpu_us(self.process)
        self.process.stdin.write(f"{name}\n".encode())
        self.process.stdin.flush()
        meanwhile()
        result = self._read()
        return cpu_us(self.process) - before, result

    def has_answered(self, within_seconds: float) -> bool:
        poll = select.poll()
        poll.register(self.process.stdout, select.POLLIN)
        return bool(poll.poll(within_seconds * 1000))

    def _read(self) -> object:
        line = self.has_answered(TRIAL_SECONDS_MAX) and self.process.stdout.readline()
        if not line:
            raise RuntimeError(f"{self.process.args[:-1]} has failed or timed out")
        return json.loads(line)


def alternate(*sides: Side, warm_ups: int = 3, trials: int = 7) -> list[Figures]:
    """Lets the sides take turns, and returns the medians of each side's figures after the warm-up."""
    results = [[side(f"r{trial}s{n}") for n, side in enumerate(sides)] for trial in range(warm_ups + trials)]
    by_side = zip(*results[warm_ups:], strict=True)
    return [{name: median(each[name] for each in figures) for name in figures[0]} for figures in by_side]


def cpu_us(*processes: subprocess.Popen[bytes]) -> float:
    """User and system time of all threads. Unlike /proc, this clock counts nanoseconds."""
    # The id that clock_getcpuclockid(3) returns on Linux. Python doesn't have that function.
    return sum(time.clock_gettime_ns(~process.pid << 3 | 2) for process in processes) / 1000


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise RuntimeError(f"the work wasn't done: expected {expected!r}, but got {actual!r}")


def value_of(size: int) -> dict[str, str]:
    return {"user": "ada", "text": "x" * size}
