"""How long a call may take."""

import math
import time


class DefaultPatience(float):
    """Seconds of patience that the caller has not chosen. Waiting for the publish rate doesn't use them up."""


class Stopwatch:
    def __init__(self) -> None:
        self._started = time.monotonic(), time.time()

    @property
    def age(self) -> float:
        """Seconds since the start. One clock stands still while the machine sleeps, and the other may be set back."""
        return max(time.monotonic() - self._started[0], time.time() - self._started[1])


class Patience:
    """Runs from now on. With zero seconds there is one attempt, which only the client's `timeout` limits."""

    def __init__(self, seconds: float = math.inf) -> None:
        self.allows_retries = seconds > 0
        self._seconds = self._age_max = seconds if self.allows_retries else math.inf
        self._stopwatch = Stopwatch()

    @property
    def left(self) -> float:
        return self._age_max - self._stopwatch.age

    @property
    def share(self) -> float:
        """How long a node may be silent: one that hangs gets half of all, and the next two a quarter each."""
        return max(self.left / 2, self._seconds / 4)

    def excuse(self, wait: float) -> None:
        """A default begins anew after a wait for the publish rate."""
        if isinstance(self._seconds, DefaultPatience):
            self._age_max = self._stopwatch.age + wait + self._seconds
