"""The body of a request."""

from collections.abc import AsyncIterator, Iterator

import httpx

from ._patience import Patience

PIECE_BYTES = 16 * 1024


class Body(httpx.SyncByteStream, httpx.AsyncByteStream):
    """It is written in pieces, each with a timeout of its own, so a slow upload doesn't count as silence."""

    def __init__(self, content: bytes, patience: Patience) -> None:
        self.content = content
        self._patience = patience

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self.content), PIECE_BYTES):
            # Nothing else stops the thread of a blocking call that has given up.
            if self._patience.left <= 0:
                raise TimeoutError
            yield self.content[start : start + PIECE_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for piece in self:
            yield piece
