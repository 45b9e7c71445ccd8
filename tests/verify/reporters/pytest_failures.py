"""A plugin for pytest that records failures."""

import os
from pathlib import Path

failed = []


def pytest_runtest_logstart(nodeid):
    # Until it has passed, since the process may crash.
    record([*failed, nodeid])


def pytest_runtest_logreport(report):
    if report.failed:
        failed.append(report.nodeid)


pytest_collectreport = pytest_runtest_logreport


def pytest_sessionfinish():
    record(failed)


def record(tests):
    if path := os.environ.get("FAILURES"):
        Path(path).write_text("".join(f"{test}\t{test}\n" for test in tests))
