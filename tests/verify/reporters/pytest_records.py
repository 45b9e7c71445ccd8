"""A plugin for pytest that records failures and durations."""

import os
from collections import Counter
from pathlib import Path

failed = []
seconds = Counter()


def pytest_runtest_logstart(nodeid):
    # Until it has passed, since the process may crash.
    record([*failed, nodeid])


def pytest_runtest_logreport(report):
    # Setup, call and teardown have a report each.
    seconds[report.nodeid] += report.duration
    pytest_collectreport(report)


def pytest_collectreport(report):
    if report.failed:
        failed.append(report.nodeid)


def pytest_runtest_logfinish(nodeid):
    if path := os.environ.get("DURATIONS"):
        with Path(path).open("a") as file:
            file.write(f"{seconds.pop(nodeid):.3f}\t{nodeid}\n")


def pytest_sessionfinish():
    record(failed)


def record(tests):
    if path := os.environ.get("FAILURES"):
        Path(path).write_text("".join(f"{test}\t{test}\n" for test in tests))
