import asyncio
import time
from collections.abc import AsyncIterator

from repl_broker import AsyncClient, NewMessage
from worker import Trial, serve, settings

client = AsyncClient(settings.url)


async def model(response: int) -> AsyncIterator[object]:
    """Yields the tokens of a response on schedule. Each says when it was due, on the system's monotonic clock."""
    start_ms = time.monotonic() * 1000 + settings.spreadMs * response / settings.responses
    for n in range(settings.tokens):
        due = round(start_ms + n * settings.intervalMs)
        await asyncio.sleep(due / 1000 - time.monotonic())
        yield {"id": "chat-1", "object": "chunk", "due": due, "choices": [{"index": 0, "delta": {"content": " word"}}]}


def pipe() -> Trial:
    async def run(name: str) -> None:
        await asyncio.gather(*(client.pipe(f"{name}:{n}", model(n)) for n in range(settings.responses)))

    return run


def loop() -> Trial:
    waiting: list[tuple[str, object]] = []

    async def collect(topic: str, source: AsyncIterator[object]) -> None:
        async for value in source:
            waiting.append((topic, value))
        waiting.append((topic, NewMessage(None, end=True)))

    async def run(name: str) -> None:
        collecting = asyncio.gather(*(collect(f"{name}:{n}", model(n)) for n in range(settings.responses)))
        while waiting or not collecting.done():
            batch = waiting[:1000]
            del waiting[:1000]
            await asyncio.gather(client.publish_all(batch), asyncio.sleep(0.03))

    return run


serve(pipe, loop)
