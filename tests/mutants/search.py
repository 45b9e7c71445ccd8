"""Finds, for each guard, a test that fails when that guard alone is switched off."""

import os
from concurrent.futures import ThreadPoolExecutor

# The time limit of a test whose usual duration is unknown.
SECONDS_MAX = 900


class Search:
    def __init__(self, guards, report_catch):
        self.guards = {guard.id: guard for guard in guards}
        self.report_catch = report_catch
        # The test that has caught a guard, by the guard's id.
        self.catchers = {}
        # The tests that have made a guard's condition true, by the guard's id.
        self.reached_by = {id: set() for id in self.guards}
        # The outcome of each test with all guards switched on.
        self.baselines = {}

    def survivors(self):
        return self.guards.keys() - self.catchers.keys()

    def try_pairs(self, pairs):
        """Runs each test with only its guard switched off."""
        for_all(self.baseline, {test for _, test in pairs})
        for_all(lambda pair: self.bisect(pair[1], {pair[0].id}), pairs)

    def try_quick_tests(self, tests):
        """Measures the tests first, to begin with the quickest, and to leave out those that reach no survivor."""
        for_all(self.baseline, tests)
        for_all(self.try_test, sorted(tests, key=lambda test: self.baseline(test).seconds))

    def try_slow_tests(self, tests, guards=None):
        """Runs a test only once, unless it fails. It tries these guards, or else all."""
        for_all(lambda test: self.try_test(test, guards), tests)

    def try_test(self, test, guards=None):
        known = self.baselines.get(test)
        if known and not known.has_passed:
            return

        candidates = set(self.guards) if guards is None else {guard.id for guard in guards}
        if known:
            candidates &= known.reached

        # A guard that fails the test keeps it from reaching others, so the test is repeated while it catches any.
        tried = None
        while (untried := candidates & self.survivors()) != tried:
            tried = untried
            if not self.bisect(test, untried):
                return

    def bisect(self, test, ids):
        """Switches these guards off, and narrows a failure down to single ones. Returns whether the test has failed."""
        ids = ids & self.survivors()
        if not ids:
            return False
        outcome = self.run(test, ids)
        if outcome.has_passed or not self.baseline(test).has_passed:
            return False

        suspects = sorted(ids & outcome.reached)
        if len(ids) > 1:
            middle = len(suspects) // 2
            self.bisect(test, set(suspects[:middle]))
            self.bisect(test, set(suspects[middle:]))
        # A test of a cluster must fail twice, so that a timeout on busy cores doesn't count.
        elif suspects and (test.suite != "it" or not self.run(test, ids).has_passed):
            self.catchers[suspects[0]] = test
            self.report_catch(self.guards[suspects[0]], test)
        return True

    def baseline(self, test):
        if test not in self.baselines:
            self.baselines[test] = self.run(test, set())
        return self.baselines[test]

    def run(self, test, ids_off):
        known = self.baselines.get(test)
        outcome = test.run(ids_off, round(10 + 4 * known.seconds) if known else SECONDS_MAX)
        for id in outcome.reached & self.guards.keys():
            self.reached_by[id].add(test)
        return outcome


def for_all(function, items):
    # The tests wait for timers about half of the time.
    with ThreadPoolExecutor(2 * len(os.sched_getaffinity(0))) as pool:
        list(pool.map(function, items))
