"""Both clients behind one blocking interface, so that each test runs with each."""

import asyncio
from dataclasses import replace

import httpx
from nodes import WAIT
from repl_broker import AsyncClient, Client

# A slow machine must not look like a node that fails.
PATIENT = {"timeout": WAIT, "keep_alive": WAIT}


class Blocking(Client):
    """`on_response` sees every response before the client does. It may change it, or raise as if it were lost."""

    def __init__(self, url, on_response=lambda _: None, **options):
        http = httpx.Client(event_hooks={"response": [on_response]}, verify=False, trust_env=False)
        super().__init__(url, http=http, **PATIENT | options)

    def provider_response(self, chunks, status=200):
        return httpx.Response(status, content=iter(chunks))

    def get(self, url):
        return self._io.http.send(httpx.Request("GET", url), stream=True)


class Async:
    """As `Blocking`. The event loop runs during each call."""

    def __init__(self, url, on_response=lambda _: None, **options):
        async def hook(response):
            on_response(response)

        self._http = httpx.AsyncClient(event_hooks={"response": [hook]}, verify=False, trust_env=False)
        self._client = AsyncClient(url, http=self._http, **PATIENT | options)
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._run = self._runner.get_loop().run_until_complete
        self._subscriptions = []

    def __getattr__(self, name):
        method = getattr(self._client, name)
        return lambda *arguments, **options: self._run(method(*arguments, **options))

    def subscribe(self, *topics, **options):
        events = self._client.subscribe(*topics, **options)
        self._subscriptions.append(events)
        return self._read(events)

    def _read(self, events):
        while event := self._run(anext(events, None)):
            yield event

    def response(self, topic, **options):
        def read(body):
            try:
                while chunk := self._run(anext(body, None)):
                    yield chunk
            finally:
                self._run(body.aclose())

        reply = self._run(self._client.response(topic, **options))
        return replace(reply, body=read(reply.body))

    def pipe(self, topic, source, **options):
        source = source if isinstance(source, httpx.Response) else in_threads(source)
        return self._run(self._client.pipe(topic, source, **options))

    def provider_response(self, chunks, status=200):
        return httpx.Response(status, content=in_threads(chunks))

    def get(self, url):
        return self._run(self._http.send(httpx.Request("GET", url), stream=True))

    def close(self):
        for resource in [*self._subscriptions, self._client, self._http]:
            self._run(resource.aclose())
        self._runner.close()


async def in_threads(items):
    """Iterates without blocking the event loop."""
    iterator, end = iter(items), object()
    try:
        while (item := await asyncio.to_thread(next, iterator, end)) is not end:
            yield item
    finally:
        if hasattr(iterator, "close"):
            iterator.close()


def take_until(events, kind):
    """The events up to the next one of this kind."""
    taken = [next(events)]
    while not isinstance(taken[-1], kind):
        taken.append(next(events))
    return taken
