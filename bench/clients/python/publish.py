import json
from collections.abc import Awaitable, Callable

import nats
from redis import Redis
from repl_broker import AsyncClient, Client
from worker import Trial, serve, settings


def repeat(publish: Callable[[], object]) -> None:
    for _ in range(settings.count):
        publish()


async def repeat_async(publish: Callable[[], Awaitable[object]]) -> None:
    for _ in range(settings.count):
        await publish()


def first_repl() -> Trial:
    def publish() -> None:
        with Client(settings.url) as client:
            client.publish("news", settings.value)

    return lambda _: repeat(publish)


def first_peer() -> Trial:
    def publish() -> None:
        with Redis.from_url(settings.url) as client:
            client.xadd("news", {"value": json.dumps(settings.value)})

    return lambda _: repeat(publish)


def blocking_repl() -> Trial:
    client = Client(settings.url)
    return lambda _: repeat(lambda: client.publish("news", settings.value))


def blocking_peer() -> Trial:
    client = Redis.from_url(settings.url)
    return lambda _: repeat(lambda: client.xadd("news", {"value": json.dumps(settings.value)}))


async def async_repl() -> Trial:
    client = AsyncClient(settings.url)
    return lambda _: repeat_async(lambda: client.publish("news", settings.value))


async def async_peer() -> Trial:
    stream = (await nats.connect(settings.url)).jetstream()
    return lambda _: repeat_async(lambda: stream.publish("user.news", json.dumps(settings.value).encode()))


serve(first_repl, first_peer, blocking_repl, blocking_peer, async_repl, async_peer)
