"""Cuts the power at every point of small runs, in a model of a file system, and starts a node on what is left."""

import argparse
import os
import pickle
import re
import shlex
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from random import Random

from disk import Sync
from scenarios import SCENARIOS, clear, record_restart
from states import add_states

from node import PROGRAM, Violation, isolate_worker

FAILED_STATES = Path(os.environ["TARGET"], "crashes")
BATCH_STATES = 10
# How many failures of a scenario are shown.
REPORTS_MAX = 3
# A node waits for timers and for its peer during much of its start.
JOBS = 3 * len(os.sched_getaffinity(0))


def main():
    parser = argparse.ArgumentParser(prog="make crashes", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="SCENARIO", help="the scenarios to run (default: all)")
    parser.add_argument("--list", action="store_true", help="print the names of the scenarios")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the mixtures and of the sample")
    parser.add_argument("--key-states", action="store_true", help="check only the states that reveal a missing sync")
    parser.add_argument("--sample", type=int, metavar="N", help="check N states of each scenario, mostly key states")
    parser.add_argument("--jobs", type=int, default=JOBS, help="how many states to check at once")
    parser.add_argument("--repeat", type=Path, metavar="FILE", help="check a state that has failed again")
    options = parser.parse_args()
    if unknown := set(options.names) - SCENARIOS.keys():
        parser.error(f"no scenario is named {', '.join(unknown)}: see --list")

    if options.list:
        print("\n".join(SCENARIOS))
        return 0
    return repeat(options.repeat.read_bytes()) if options.repeat else search(options)


def search(options):
    started = time.monotonic()
    total, has_failed = 0, False
    with ProcessPoolExecutor(options.jobs, initializer=isolate_worker) as pool:
        recordings = {name: pool.submit(record, name, options) for name in options.names or SCENARIOS}
        batches = {name: submit_checks(pool, name, recording) for name, recording in recordings.items()}

        for name, checks in batches.items():
            checked, failures = collect(checks)
            for number, failure in enumerate(failures, 1):
                report(f"{name}-{number}", *failure)
            print(f"{name}: {checked} states, {'FAILED' if failures or not checked else 'passed'}", flush=True)
            total += checked
            has_failed |= bool(failures) or not checked

    print(f"{total} states in {time.monotonic() - started:.0f} s: {'FAILED' if has_failed else 'passed'}")
    return int(has_failed)


def record(name, options):
    """Returns the states to check, each with its check."""
    random = Random(f"{options.seed} {name}")
    cases = find_states(SCENARIOS[name], random, kills_max=1 if options.sample else None)
    key_cases = [case for case in cases if case[1].is_key]
    if options.key_states:
        return key_cases
    if not options.sample:
        return cases

    other_cases = [case for case in cases if not case[1].is_key]
    chosen = random.sample(key_cases, min(len(key_cases), options.sample * 3 // 4))
    return chosen + random.sample(other_cases, min(len(other_cases), options.sample - len(chosen)))


def submit_checks(pool, name, recording):
    try:
        cases = recording.result()
    except (Violation, AssertionError, OSError):
        print(f"FAILED {name}, while it was recorded:\n{traceback.format_exc()}", flush=True)
        return []
    return [
        pool.submit(check_batch, cases[start : start + BATCH_STATES]) for start in range(0, len(cases), BATCH_STATES)
    ]


def check_batch(cases):
    """Returns how many states were checked, and the first failure in a list."""
    for checked, (check, state) in enumerate(cases, 1):
        try:
            check.check(state)
        except (Violation, OSError) as violation:
            return checked, [(check, state, violation)]
    return len(cases), []


def collect(checks):
    """Waits for the batches of a scenario. After a failure, it cancels those that haven't begun."""
    checked, failures = 0, []
    for batch in checks:
        if not batch.cancelled():
            count, failed = batch.result()
            checked += count
            failures += failed
        if failures:
            for later in checks:
                later.cancel()
    return checked, failures[:REPORTS_MAX]


def find_states(scenario, random, kills_max):
    """Records a scenario, and returns each distinct state with its check."""
    clear()
    recording, check = scenario.record()
    states = {}
    add_states(states, recording, random)
    checks = dict.fromkeys(states, check)

    kills = list(kill_points(recording, scenario.kills)) if scenario.kills else []
    random.shuffle(kills)
    for sync, disk, promises in kills[:kills_max]:
        restart, restart_check = record_restart(disk, promises, check)
        add_states(states, restart, random, f"the node is killed before {sync.call}, and restarted; ")
        checks = dict.fromkeys(states, restart_check) | checks
    return [(checks[key], state) for key, state in states.items()]


def kill_points(recording, pattern):
    """Yields the first sync of each kind that has something to do, with the disk and the promises just before it."""
    kinds = set()
    for (_, disk, promises), event in zip(recording.points(), recording.events, strict=False):
        synced = [change.call for change in disk.pending if isinstance(event, Sync) and change in event.changes]
        kind = re.sub(r"\d+", "", synced[-1]) if synced else None
        if kind and kind not in kinds and re.search(pattern, kind) and not promises.is_done:
            kinds.add(kind)
            yield event, disk, promises


def report(name, check, state, violation):
    FAILED_STATES.mkdir(parents=True, exist_ok=True)
    saved = FAILED_STATES / f"{name}.pickle"
    saved.write_bytes(pickle.dumps((check, state)))
    command = f"PROGRAM={shlex.quote(PROGRAM)} tests/crashes/run --repeat {shlex.quote(str(saved))}"
    print(f"FAILED {name}: {state.description}\n  {violation}\n  To repeat it: {command}")


def repeat(saved):
    check, state = pickle.loads(saved)
    print(state.description)
    isolate_worker()
    try:
        check.check(state)
    except Violation as violation:
        print(f"FAILED: {violation}")
        return 1
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
