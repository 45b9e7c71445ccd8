"""How long to wait after failures."""

import random

# The longest wait after the first failure, and the cap up to which it doubles with each further one, in seconds.
BACKOFF_MIN = 0.2
BACKOFF_MAX = 15.0


def backoff(doublings: int, limit: float = BACKOFF_MAX) -> float:
    """Seconds of exponential backoff with full jitter."""
    return random.uniform(0, min(BACKOFF_MIN * 2 ** min(doublings, 16), limit))
