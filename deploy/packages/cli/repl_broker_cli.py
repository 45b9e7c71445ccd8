"""The command `repl` of the wheel that installers take if no other one fits the platform."""

import os
import sys
import sysconfig
from pathlib import Path


def main() -> None:
    """Runs what `cargo install` has built, which this command hides in the PATH, or says how to build it."""
    built = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo") / "bin" / "repl"
    if built.exists():
        os.execv(built, [built, *sys.argv[1:]])
    advice = Path(__file__).with_name("build.txt").read_text().strip()
    sys.exit(f"error: this package has no program for {sysconfig.get_platform()}. {advice}")
