"""What a subscription to the latest values has to notice by itself, because a node can't."""

import re
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime

from ._messages import Event, Message, Ready, Reset

# A subscription reconnects if a message is this many seconds late, and then gets the newest values.
LATE = 1.0


def without_values(id: str) -> str:
    """Returns the id that makes a node send the latest value of every topic again.

    The id keeps its position, so a node that lags behind it first catches up, and sends no older values.
    """
    return re.sub(r"-(\d+).*", r"-\1.\1", id)


class Lateness:
    """Measures how long the messages of one connection take to reach the application, through all buffers."""

    def __init__(self, headers: Mapping[str, str]) -> None:
        self._opened_at = time.monotonic()
        self._is_ready = False
        # A lower bound for how far cluster time is ahead of the monotonic clock.
        self._ahead = 0.0
        with suppress(KeyError, ValueError):
            self._ahead = datetime.fromisoformat(headers["Repl-Time"]).timestamp() - self._opened_at

    def is_late(self, event: Event | Reset) -> bool:
        """Whether to reconnect after this event. That waits for `Ready`, which a slow loop would otherwise never get."""
        self._is_ready |= isinstance(event, Ready)
        if not isinstance(event, Message):
            return False

        now = time.monotonic()
        ahead = event.created_at.timestamp() - now
        self._ahead = max(self._ahead, ahead)
        # A message that is older than the connection can't have been on its way for longer than that.
        return self._is_ready and min(self._ahead - ahead, now - self._opened_at) > LATE
