"""How long to wait after failures."""

import random

# The longest wait after the first failure, in seconds. It doubles with each further failure, up to `BACKOFF_MAX`.
BACKOFF_MIN = 0.2
BACKOFF_MAX = 15.0


def backoff(doublings: int, limit: float = BACKOFF_MAX) -> float:
    """Seconds of exponential backoff with full jitter."""
    return random.uniform(0, min(BACKOFF_MIN * 2 ** min(doublings, 16), limit))
