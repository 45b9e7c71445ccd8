"""Compares the CPU time of the clients with that of their peers: `make bench-clients`. See bench/README.md."""

import argparse
import importlib
import os
import resource
import signal
import sys
from pathlib import Path

from bench import Row

COLUMNS = "{:<66} {:>9} {:>9}  {:<17} {:>8} {:>9} {:>7}  {}"
JOBS = sorted(path.stem.replace("_", "-") for path in Path(__file__).with_name("jobs").glob("*.py"))
# The languages that share jobs. Go has a job of its own.
LANGUAGES = ["typescript", "python"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"default: all of {', '.join(JOBS)}")
    parser.add_argument("--language", choices=[*LANGUAGES, "go"], help="leave out the other clients")
    for name in ["--program", "--nats-server", "--installed"]:
        parser.add_argument(name, type=Path, required=True)
    options = parser.parse_args()
    if unknown := set(options.jobs) - set(JOBS):
        parser.error(f"there is no job {unknown.pop()}: choose from {', '.join(JOBS)}")
    options.languages = [language for language in LANGUAGES if options.language in (None, language)]

    prepare_process()
    print(f"{os.cpu_count()} cores, with a load of {os.getloadavg()[0]:.1f} before the run. Figures are medians.\n")
    print(COLUMNS.format("Job", "Ours", "Peer's", "Peer", "Ratio", "Required", "Goal", "").rstrip())

    missed = 0
    for job in options.jobs or JOBS:
        for row in importlib.import_module(f"jobs.{job.replace('-', '_')}").run(options):
            print(line_of(row), flush=True)
            missed += row.misses(row.required)

    print(f"\nRequired figures missed: {missed}")
    return 1 if missed else 0


def prepare_process() -> None:
    # An exception unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    for name in list(os.environ):
        if name.startswith("REPL_") or name.lower().endswith("_proxy"):
            del os.environ[name]


def line_of(row: Row) -> str:
    result = f"{row.result:+.0f} ms" if row.is_delay else f"{row.result:.2f}"
    form = "+{} ms" if row.is_delay else "{}"
    limits = ["" if limit is None else form.format(limit) for limit in (row.required, row.goal)]
    verdict = "MISSED" if row.misses(row.required) else "goal not met" if row.misses(row.goal) else ""
    figures = [f"{figure:,.1f}" for figure in (row.ours, row.theirs)]
    return COLUMNS.format(row.name, *figures, row.peer, result, *limits, verdict).rstrip()


if __name__ == "__main__":
    sys.exit(main())
