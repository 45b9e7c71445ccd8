"""client.py TOPIC URL… uses a release's Python client as tests/it/chaos/released_clients.rs describes."""

import asyncio
import itertools
import sys

from repl_broker import AsyncClient, Gap, Message

PUBLISH_INTERVAL_SECONDS = 0.05


async def main(topic: str, *urls: str) -> None:
    async with AsyncClient(list(urls)) as client:
        await asyncio.gather(subscribe(client, topic), publish(client, topic))


async def subscribe(client: AsyncClient, topic: str) -> None:
    async for event in client.subscribe(topic, after="earliest"):
        match event:
            case Message():
                print("received", event.id, flush=True)
            case Gap():
                print("gap", flush=True)


async def publish(client: AsyncClient, topic: str) -> None:
    input_ended = asyncio.Event()
    asyncio.get_running_loop().add_reader(sys.stdin, input_ended.set)
    for value in itertools.count():
        await asyncio.sleep(PUBLISH_INTERVAL_SECONDS)
        end = input_ended.is_set()
        acknowledgement = await client.publish(topic, value, end=end)
        print("published", acknowledgement.id, flush=True)
        if end:
            return


asyncio.run(main(*sys.argv[1:]))
