"""A broker for tests."""

import json
import os
import secrets
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Self

__all__ = ["Broker", "start_broker"]

START_SECONDS_MAX = 60
POLL_SECONDS = 0.01

# The exit status of a shell that can't find a program.
NOT_FOUND = 127

# Runs the node until standard input gets a line or closes, as it does when the test process is killed. Then it prints
# the end of the log, and deletes the directory. The TypeScript client has the same script.
SUPERVISOR = """
directory=$1; shift
"$@" >"$directory/log" 2>&1 &
node=$!
exec 3<&0
(read -r _ <&3; kill -KILL $node) &
wait $node; status=$?
kill $!
tail -n 20 "$directory/log"
rm -rf "$directory"
exit $status"""


class Broker:
    """A running node. Connect to its `url`, and pass its `secret` to `sign_token`.

    In a `with` statement, the node stops at the end of the block.
    """

    def __init__(self, url: str, secret: str, supervisor: subprocess.Popen[bytes]) -> None:
        self.url = url
        self.secret = secret
        self._supervisor = supervisor

    def stop(self) -> None:
        """Stops the node, and deletes its data."""
        if self._supervisor.returncode is None:
            _stop(self._supervisor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def start_broker(
    *,
    config: str | os.PathLike[str] | None = None,
    env: Mapping[str, str] | None = None,
    args: Sequence[str | os.PathLike[str]] = (),
    program: str | os.PathLike[str] = "repl",
) -> Broker:
    """Starts an empty node on free ports, and waits until it accepts requests.

    The node stops when this process exits, unless you stop it earlier.

    Args:
        config: The path of a settings file.
        env: Environment variables for the node. It doesn't inherit this process's variables that start with `REPL_`.
        args: Flags for the node, such as `--auto-create`.
        program: The path of the binary. Default: the binary in the package `repl-broker-cli`, or else `repl` from the
            `PATH`.

    Raises:
        RuntimeError: The binary is not installed, or doesn't start. The error message says why.
    """
    directory = Path(tempfile.mkdtemp(prefix="repl-"))
    ready_file = directory / "ready"
    env = env or {}
    secret = env.get("REPL_TOKEN_SECRET") or secrets.token_hex(32)

    flags = [f"--data-dir={directory / 'data'}", f"--ready-file={ready_file}"]
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("REPL_")}
    # As environment variables, these override the settings file, but `env` and `args` override them.
    defaults = {
        "REPL_CONFIG": os.fspath(config or ""),
        "REPL_TEMPORARY": "true",
        "REPL_LISTEN": "127.0.0.1:0",
        "REPL_PEER_LISTEN": "127.0.0.1:0",
        "REPL_LOG_FORMAT": "text",
    }

    supervisor = subprocess.Popen(
        ["/bin/sh", "-c", SUPERVISOR, "sh", directory, _find_packaged(program) or program, *flags, *args],
        env={**inherited, **defaults, **env, "REPL_TOKEN_SECRET": secret},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        # Ctrl-C must not kill the supervisor before it has cleaned up.
        start_new_session=True,
    )

    if url := _wait_for_url(ready_file, supervisor):
        return Broker(url, secret, supervisor)
    status = supervisor.returncode
    raise RuntimeError(_failure(os.fspath(program), status, _stop(supervisor)))


def _find_packaged(program: str | os.PathLike[str]) -> str | None:
    """Finds the binary in the package `repl-broker-cli`, whose virtual environment may not be on the `PATH`."""
    try:
        package = metadata.distribution("repl-broker-cli")
    except metadata.PackageNotFoundError:
        return None

    recorded = [file.locate() for file in package.files or [] if file.name == program]
    # `pip install --target` moves programs to `bin` after it has recorded their paths.
    moved = [package.locate_file(f"bin/{program}")] if program == "repl" else []
    return next(filter(os.path.exists, map(str, moved + recorded)), None)


def _wait_for_url(ready_file: Path, supervisor: subprocess.Popen[bytes]) -> str | None:
    """Waits for the node's URL. It counts polls instead of reading the clock, which tests may have frozen."""
    for _ in range(round(START_SECONDS_MAX / POLL_SECONDS)):
        if supervisor.poll() is not None:
            break
        if ready_file.exists():
            return str(json.loads(ready_file.read_bytes())["url"])
        time.sleep(POLL_SECONDS)
    return None


def _stop(supervisor: subprocess.Popen[bytes]) -> str:
    """Stops the node, and returns the end of its log."""
    # Closing standard input is not enough, since a forked process may hold it open.
    log, _ = supervisor.communicate(b"\n")
    return log.decode(errors="replace")


def _failure(program: str, status: int | None, log: str) -> str:
    if status is None:
        return f"{program} was not ready within {START_SECONDS_MAX} s:\n{log}"
    if status != NOT_FOUND:
        return f"{program} did not start:\n{log}"
    return (
        f"{program} was not found. Install it with `cargo install --locked --git URL repl`, where URL is that of "
        "repl's repository, or from a release, which has a wheel (docs/install.md). "
        "If it is not in the PATH, pass its path as `program`."
    )
