"""The body of a request."""

from collections.abc import AsyncIterator, Iterator

import httpx

from ._patience import Patience

CHUNK_BYTES = 16 * 1024


class Body(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A body that is written in chunks. The write timeout applies to each, so a slow upload doesn't time out."""

    def __init__(self, content: bytes, patience: Patience) -> None:
        self.content = content
        self._patience = patience

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self.content), CHUNK_BYTES):
            # A blocking call that times out can't cancel its thread, so the upload has to stop itself.
            if self._patience.left <= 0:
                raise TimeoutError
            yield self.content[start : start + CHUNK_BYTES]

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for chunk in self:
            yield chunk
