"""Makes an httpx client fit for use after a fork, or after gevent has patched the standard library.

Processes that share a connection would read each other's responses. A greenlet that waits for an unpatched lock blocks
all greenlets, including the lock's holder. httpx has no public way to replace connections and locks but keep settings.
"""

import os
import ssl
import threading
from typing import Any, NamedTuple, Self

from ._httpcore import Pool, empty_copy, find_pools


class Runtime(NamedTuple):
    """The process id and the lock implementation. When either changes, existing connection pools are unusable."""

    process: int
    lock: object

    @classmethod
    def now(cls) -> Self:
        return cls(os.getpid(), threading.Lock)


RUNTIME_AT_IMPORT = Runtime.now()


def renew_pools(owner: object) -> bool:
    """Replaces all pools in an httpx client or transport with empty ones. Returns whether it has found any pool."""
    found = list(find_pools(owner))
    for transport, name, pool in found:
        setattr(transport, name, _emptied(pool))
    return bool(found)


def _emptied(pool: Pool) -> object:
    """Returns an empty copy of a pool. The original stays intact, since requests may still be using it."""
    pool = empty_copy(pool)

    # An SSL context that was created before gevent's patch can't wrap gevent's sockets.
    context: Any = vars(pool).get("_ssl_context")
    if context and type(context) is ssl.SSLContext.__base__:
        context.__class__ = ssl.SSLContext
    return pool
