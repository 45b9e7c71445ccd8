"""verdict.py ACCEPTED CHANGELOG SUITE RECORDS STATUS decides whether a test suite of a release has passed.

ACCEPTED is the list of accepted failures, which may quote CHANGELOG. STATUS is the suite's exit code. RECORDS has a
line for each failed test, in the format of tests/verify/reporters/commands.sh.
"""

import os
import sys
import tomllib
from pathlib import Path

REASONS = ("internals", "prose", "wrong-result", "announced")

# The exit codes of pytest, vitest and cargo when tests have failed. Any other one means a crash or an interruption.
TESTS_FAILED = (1, 101)


def main(accepted_file: str, changelog_file: str, suite: str, records_file: str, status: str) -> int:
    accepted = read_accepted(Path(accepted_file), suite, read_upgrade_steps(Path(changelog_file)))
    records = Path(records_file).read_text().splitlines()

    unexpected = []
    for record in records:
        test = record.partition("\t")[0]
        if test in accepted:
            print(f"accepted failure: {test}")
        else:
            print(f"FAILED: {test}")
            unexpected.append(record)

    if path := os.environ.get("FAILURES"):
        Path(path).write_text("".join(f"{record}\n" for record in unexpected))

    has_finished = int(status) == 0 or (int(status) in TESTS_FAILED and len(records) > 0)
    if not has_finished:
        sys.exit(f"error: the suite ended with exit code {status}, which no failed test explains")
    return 1 if unexpected else 0


def read_accepted(path: Path, suite: str, upgrade_steps: str) -> set[str]:
    tests = set()
    for entry in tomllib.loads(path.read_text()).get(suite, []):
        if entry.get("reason") not in REASONS or not entry.get("explanation"):
            sys.exit(f"error: {entry['tests']} needs an explanation, and one of these reasons: {', '.join(REASONS)}")

        announcement = collapse_whitespace(entry.get("announcement", ""))
        if entry["reason"] == "announced" and not (announcement and announcement in upgrade_steps):
            sys.exit(f'error: {entry["tests"]} needs an announcement that quotes the next "Before you upgrade"')

        tests.update(entry["tests"])
    return tests


def read_upgrade_steps(changelog: Path) -> str:
    """Returns "Before you upgrade" of the changelog's first section, which is the next release."""
    next_release = changelog.read_text().partition("\n## ")[2].partition("\n## ")[0]
    steps = next_release.partition("\n### Before you upgrade\n")[2].partition("\n### ")[0]
    return collapse_whitespace(steps)


def collapse_whitespace(text: str) -> str:
    """Lets a quotation match wherever its lines are wrapped."""
    return " ".join(text.split())


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
