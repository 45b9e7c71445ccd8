import asyncio
import json
from collections.abc import Awaitable, Callable

from nats import connect
from repl_broker import AsyncClient
from worker import Trial, serve, settings


async def publish_in_bursts(publish: Callable[[int], Awaitable[object]]) -> None:
    for _ in range(settings.bursts):
        await asyncio.gather(*map(publish, range(settings.topics)))


async def repl() -> Trial:
    client = AsyncClient(settings.url)
    return lambda _: publish_in_bursts(lambda n: client.publish(f"user:{n}", settings.value))


async def nats() -> Trial:
    stream = (await connect(settings.url)).jetstream()
    return lambda _: publish_in_bursts(lambda n: stream.publish(f"user.{n}", json.dumps(settings.value).encode()))


serve(repl, nats)
