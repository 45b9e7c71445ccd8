"""Lets `close` wake the threads and tasks that wait for the broker."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ._errors import closed


class Closing:
    """Whether the client is closed, and who must be woken when it closes.

    It needs no lock: a waiter registers and then checks the flag, and `close` sets the flag and then wakes.
    """

    def __init__(self) -> None:
        self._is_closed = False
        self._waiters: dict[Callable[[], object], int] = {}
        """Maps the function that wakes each waiting thread or task to the id of the process that registered it."""

    def close(self) -> None:
        self._is_closed = True
        for wake, process in self._waiters.copy().items():
            # A forked process shares its parent's sockets, and must not shut them down.
            if process == os.getpid():
                wake()

    def check(self) -> None:
        """Raises the error `closed` if the client is closed."""
        if self._is_closed:
            raise closed()

    @contextmanager
    def wakes(self, wake: Callable[[], object]) -> Iterator[None]:
        """Calls `wake` if the client is closed before or during the `with` block.

        If the block raises after the client was closed, the caller gets a `ReplError` with the code `closed` instead.
        """
        self._waiters[wake] = os.getpid()
        try:
            if self._is_closed:
                wake()
            yield
        except Exception:
            self.check()
            raise
        finally:
            del self._waiters[wake]
