"""Makes an httpx client fit for use after a fork, or after gevent has patched the standard library.

Processes that share a connection would read each other's responses. A greenlet that waits for a lock from before the
patch stops all others, also the one that holds it. httpx has no public way to drop either and keep its settings.
"""

import os
import ssl
import threading
from typing import Any, NamedTuple, Self

from ._httpcore import Pool, empty_copy, find_pools


class Era(NamedTuple):
    """Connections and locks are of no use in another one."""

    process: int
    lock: object

    @classmethod
    def now(cls) -> Self:
        return cls(os.getpid(), threading.Lock)


FIRST_ERA = Era.now()


def renew_pools(owner: object) -> bool:
    """Gives a client or a transport, and all transports in it, empty pools. Returns whether it has found any."""
    found = list(find_pools(owner))
    for transport, name, pool in found:
        setattr(transport, name, _emptied(pool))
    return bool(found)


def _emptied(pool: Pool) -> object:
    """A copy, since requests may be under way in the original."""
    pool = empty_copy(pool)
    # A context from before gevent's patch can't wrap the sockets of today.
    context: Any = vars(pool).get("_ssl_context")
    if context and type(context) is ssl.SSLContext.__base__:
        context.__class__ = ssl.SSLContext
    return pool
