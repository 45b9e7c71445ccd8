"""Builds and lists the tests of the copy, and runs one of them with some guards switched off."""

import json
import os
import re
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

# These tests take minutes, or aren't tests by themselves.
LEFT_OUT = re.compile(r"chaos::|simulated_clusters|child_process_main")
# The subjects of tests/it that use the guarded code. Of their slow tests, which `make test` ignores, only the first's run.
SUBJECTS = ("backups::", "disk::", "messaging::", "nodes::", "replication::", "security::")

# A test has only loopback, and its processes and mounts end with it. A mutant may loop, so time and memory are limited.
SANDBOX = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "prlimit", f"--data={6 << 30}", "sh", "-c"]
SANDBOX_SCRIPT = """
    ip link set lo up && mount -t tmpfs none /dev/shm && mount -t tmpfs none /run && mkdir /run/mutants &&
    mount --bind "$0" /run/mutants && timeout -s KILL "$@"
    exit $?
"""

ENVIRONMENT = {
    "PROPTEST_MAX_SHRINK_ITERS": "0",
    "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1",
    "RUST_BACKTRACE": "0",
}


@dataclass(frozen=True)
class Outcome:
    has_passed: bool
    # The ids of the guards whose condition was true.
    reached: frozenset
    seconds: float


@dataclass(frozen=True)
class Test:
    suite: str
    name: str
    command: tuple
    copy: Path

    def __str__(self):
        return f"{self.suite} {self.name}"

    def run(self, ids_off, seconds_max):
        with tempfile.TemporaryDirectory() as switches, tempfile.TemporaryDirectory() as scratch:
            reached = Path(switches, "reached")
            reached.touch()
            Path(switches, "off").write_text("\n".join(ids_off))
            # Some tests run nodes as another user.
            for path in [switches, scratch, reached]:
                os.chmod(path, 0o777)

            started = time.monotonic()
            process = subprocess.run(
                [*SANDBOX, SANDBOX_SCRIPT, switches, str(seconds_max), *self.command],
                cwd=self.copy,
                env=os.environ | ENVIRONMENT | {"TMPDIR": scratch, "CARGO_MANIFEST_DIR": str(self.copy)},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                check=False,
            )
            return Outcome(process.returncode == 0, frozenset(reached.read_text().split()), time.monotonic() - started)


def build(copy, target):
    """Compiles the copy once for all mutants, and returns its tests."""
    cargo = "cargo test --locked --no-run --lib --test durability --test it --message-format json-render-diagnostics"
    environment = os.environ | {"CARGO_TARGET_DIR": str(target)}
    messages = subprocess.check_output(cargo.split(), cwd=copy, env=environment, text=True)

    tests = []
    for artifact in map(json.loads, messages.splitlines()):
        if artifact.get("executable") and artifact["profile"]["test"]:
            suite = "unit" if artifact["target"]["kind"] == ["lib"] else artifact["target"]["name"]
            program = artifact["executable"]
            for name in choose_tests(suite, program):
                tests.append(Test(suite, name, (program, "--exact", name, "--include-ignored"), copy))

    crashes = ("env", f"PROGRAM={target}/debug/repl", "tests/crashes/run")
    for name in subprocess.check_output([*crashes, "--list"], cwd=copy, text=True).split():
        tests.append(Test("crashes", name, (*crashes, name, "--key-states", "--jobs=2"), copy))
    return tests


def choose_tests(suite, program):
    def list_tests(*options):
        return re.findall(r"(?m)^(\S+): test$", subprocess.check_output([program, "--list", *options], text=True))

    names = [name for name in list_tests() if not LEFT_OUT.search(name)]
    if suite != "it":
        return names
    slow = {name for name in list_tests("--ignored") if not name.startswith(SUBJECTS[0])}
    return [name for name in names if name.startswith(SUBJECTS) and name not in slow]
