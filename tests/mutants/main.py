"""Switches off each guard of the code, and compares those whose removal no test notices with survivors.toml."""

import argparse
import json
import re
import sys
import threading
import time
import tomllib
from pathlib import Path

import guards
import suites
from search import Search

HERE = Path(__file__).resolve().parent
LISTED = tomllib.loads((HERE / "survivors.toml").read_text())
# The test that has last caught each guard. Trying it first saves most of the search.
CATCHERS = HERE / "catchers.json"
REASONS = {"saves-work", "improves-message", "covered-by"}


def main():
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument("folder", type=Path, help="where the copy and its build are kept")
    parser.add_argument("--guards", default="", metavar="REGEX", help="try only the guards whose name matches")
    parser.add_argument("--tests", default="", metavar="REGEX", help="search only the tests whose name matches")
    arguments = parser.parse_args()
    started = time.monotonic()

    copy = arguments.folder / "source"
    all_guards = guards.write_copy(HERE.parent.parent, copy)
    tests = suites.build(copy, arguments.folder / "target")
    chosen = [guard for guard in all_guards if re.search(arguments.guards, guard.name)]
    search = find_catchers(chosen, tests, arguments.tests, read_catchers(all_guards))

    problems = compare_with_list(search, all_guards)
    problems += [f"{test} fails without a mutant" for test, run in search.baselines.items() if not run.has_passed]
    for problem in problems:
        print(f"FAILED {problem}")

    syncs = {guard.id for guard in chosen if guard.is_sync}
    print(
        f"Tests caught {len(search.catchers)} of {len(chosen)} guards, "
        f"including {len(syncs & search.catchers.keys())} of {len(syncs)} syncs, in {time.monotonic() - started:.0f} s."
    )
    return 1 if problems else 0


def read_catchers(all_guards):
    """Leaves out the guards that no longer exist."""
    names = {guard.name for guard in all_guards}
    return {name: test for name, test in json.loads(CATCHERS.read_text()).items() if name in names}


def find_catchers(chosen, tests, pattern, remembered):
    """Searches the tests, beginning for each guard with the one that has caught it last time."""
    lock = threading.Lock()

    def report_catch(guard, test):
        with lock:
            print(f"caught {guard.name}\n    by {test}", flush=True)
            remembered[guard.name] = str(test)
            CATCHERS.write_text(json.dumps(remembered, indent=2, sort_keys=True) + "\n")

    search = Search(chosen, report_catch)
    by_name = {str(test): test for test in tests}
    search.try_pairs([(guard, test) for guard in chosen if (test := by_name.get(remembered.get(guard.name)))])

    def tests_of(suite):
        matching = [test for test in tests if test.suite == suite and re.search(pattern, str(test))]
        print(f"{len(search.survivors())} guards are left for the {len(matching)} tests of {suite}", flush=True)
        return matching

    # A listed sync covers for another, so the search would keep failing without both, and take long to bisect.
    syncs = [guard for guard in chosen if guard.is_sync and guard.name not in LISTED]
    search.try_slow_tests(tests_of("crashes"), syncs)
    search.try_quick_tests(tests_of("unit"))
    search.try_slow_tests(tests_of("durability") + tests_of("it"))
    return search


def compare_with_list(search, all_guards):
    """Prints the survivors with their reasons, and returns what is wrong with the list."""
    problems = [f"survivors.toml lists no guard: {name}" for name in LISTED.keys() - {g.name for g in all_guards}]
    for name, entry in LISTED.items():
        if len(entry) != 1 or not entry.keys() <= REASONS:
            problems.append(f"survivors.toml needs one of {', '.join(sorted(REASONS))}: {name}")

    for guard in search.guards.values():
        if guard.id in search.catchers:
            if guard.name in LISTED:
                print(f"survivors.toml no longer needs {guard.name}")
        elif guard.name in LISTED:
            print(f"survived {guard.name}")
            for reason, text in LISTED[guard.name].items():
                print(f"    {reason}: {text}")
        else:
            tests = sorted(map(str, search.reached_by[guard.id]))
            example = f", such as {tests[0]}" if tests else ""
            problems.append(
                f"no test fails without {guard.name}\n    line {guard.line}, true in {len(tests)} tests{example}"
            )
    return problems


sys.exit(main())
