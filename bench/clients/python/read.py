from contextlib import closing
from itertools import islice
from json import dumps, loads

from repl_broker import Client, Message
from worker import Trial, serve, settings


def repl() -> Trial:
    client = Client(settings.url)

    def read(_: str) -> int:
        with closing(client.subscribe("values", after="earliest")) as events:
            messages = (event for event in events if isinstance(event, Message))
            return sum(len(message.value["text"]) for message in islice(messages, settings.count))

    return read


def json() -> Trial:
    encoded = dumps(settings.value).encode()
    return lambda _: sum(len(loads(encoded)["text"]) for _ in range(settings.count))


serve(repl, json)
