"""The retry timeout of a call, which the API calls `patience`."""

import math
import time


class DefaultPatience(float):
    """Marks a retry timeout as the default. Unlike an explicit one, it restarts after a wait for the rate limit."""


class Stopwatch:
    def __init__(self) -> None:
        self._monotonic_start = time.monotonic()
        self._wall_start = time.time()

    @property
    def age(self) -> float:
        """Seconds since the start, according to the clock that has advanced more.

        Either clock may show too little: the monotonic one stops during a suspend, and the wall clock may be set back.
        """
        return max(time.monotonic() - self._monotonic_start, time.time() - self._wall_start)


class Patience:
    """A retry timeout that starts now. Zero seconds allow one attempt, which only the client's `timeout` limits."""

    def __init__(self, seconds: float = math.inf) -> None:
        self.allows_retries = seconds > 0
        self._seconds = self._age_max = seconds if self.allows_retries else math.inf
        self._stopwatch = Stopwatch()

    @property
    def left(self) -> float:
        return self._age_max - self._stopwatch.age

    @property
    def per_node(self) -> float:
        """How long to wait for one silent node: half of the retry timeout for the first, then a quarter each."""
        return max(self.left / 2, self._seconds / 4)

    def extend(self, seconds: float) -> None:
        self._age_max += seconds

    def extend_for_rate_limit(self, wait: float) -> None:
        """Restarts a default retry timeout after a wait that `--max-publish-rate` imposes."""
        if isinstance(self._seconds, DefaultPatience):
            self._age_max = self._stopwatch.age + wait + self._seconds
