"""`Client` and `AsyncClient`. Both are thin wrappers around the same coroutines: `_io` explains how."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterable, Mapping
from typing import Never, Self, Unpack, overload

import httpx

from ._backlog import Backlog
from ._combining import Combiner
from ._io import AsyncIO, BlockingIO, as_blocking, run
from ._json import Codec, Encoder
from ._members import Member, get_members, is_online
from ._messages import Acknowledgement, Event, NewMessage, Reset
from ._names import Names, listed
from ._options import check_client_options
from ._pipe import PIPE_PATIENCE, PipeResult, pipe
from ._policies import Policy, PolicySettings, delete_policy, list_policies, set_policy
from ._pools import needs_tls
from ._publish import PATIENCE
from ._queues import Queues
from ._response import Response, respond
from ._revocations import lift, revoke
from ._run import Run, RunTasks
from ._session import Session
from ._subscribe import Subscription
from ._topic_name import Id


class Client:
    """A blocking client. Threads may share it. All times are in seconds.

    Most methods take `patience`, the retry timeout: how long the call retries temporary failures before it raises
    `UnavailableError`. With `patience=0`, the call makes one attempt.

    Args:
        url: The URL of a node or a proxy, or a list of URLs.
        token: A bearer token, or a function that returns one. The function is called again when the token is rejected
            or expires.
        timeout: How long to wait for a node that sends nothing, before trying the next node.
        keep_alive: The broker's heartbeat interval (`--keep-alive`). A stream that is silent for twice as long is
            reconnected.
        http: Your own httpx client, for settings such as certificates. Other code may share it: `close` closes only
            this client's connections. You can also pass a function that creates an httpx client, which this client then
            owns. The function is called again after a fork, after gevent's monkey-patching, and (with `AsyncClient`)
            for each event loop.
        encoder: Converts values that JSON doesn't support, and takes precedence over the built-in conversions. Pass a
            function like the `default` argument of `json.dumps`, or a `JSONEncoder` class.
    """

    def __init__(
        self,
        url: Names,
        *,
        token: str | Callable[[], str] | None = None,
        timeout: float = 10,
        keep_alive: float = 15,
        http: httpx.Client | Callable[[], httpx.Client] | None = None,
        encoder: Encoder | None = None,
        **unknown: Never,
    ) -> None:
        check_client_options(unknown)
        urls = listed(url)
        self._io = BlockingIO(http, needs_tls=needs_tls(urls))
        self._session = Session(self._io, urls, token, timeout, keep_alive, Codec(encoder))
        self._combiner = Combiner(self._session)
        self._queues = Queues(self._session, self._combiner)

    def publish(
        self,
        topic: str,
        value: object,
        *,
        key: str | None = None,
        type: str | None = None,
        headers: Mapping[str, str] | None = None,
        end: bool = False,
        patience: float = PATIENCE,
    ) -> Acknowledgement:
        """Publishes a message exactly once, and returns when a majority of nodes has it on disk.

        If a node fails, the client tries the next one. Publishes to one topic are stored in the order of the calls. If
        a publish fails, a final message (`end=True`) that is queued behind it fails too.

        Args:
            topic: The name of the topic.
            value: The message's value. `NewMessage` lists the supported types.
            key: The idempotency key. If you pass your own key, you can repeat the publish within ten minutes without
                creating a duplicate. Default: random.
            type: The message's type: the event name that an `EventSource` sees.
            headers: Headers that subscribers get with the message.
            end: Whether this is the topic's final message. The broker rejects later messages (`topic-ended`).
            patience: The retry timeout, in seconds.

        Raises:
            RefusedError: The message was rejected, and retrying can't help.
            UnavailableError: The retry timeout expired. The message may have been stored. To avoid a duplicate, repeat
                the publish with the same `key`.
            TypeError, ValueError: JSON can't represent the value. Nothing was sent.
        """
        message = NewMessage(value, key=key, type=type, headers=headers, end=end)
        return self.publish_batch(topic, [message], patience=patience)[0]

    def publish_batch(
        self, topic: str, messages: Iterable[NewMessage | object], *, patience: float = PATIENCE
    ) -> list[Acknowledgement]:
        """Publishes up to 1,000 messages and 4 MiB to one topic. All are stored, consecutively, or none is.

        Each item is a `NewMessage` or a plain value. See `publish` for ordering, retries and errors.
        """
        return run(self._queues.publish(topic, messages, patience))

    def publish_all(
        self, messages: Iterable[tuple[str, NewMessage | object]], *, patience: float = PATIENCE
    ) -> list[Acknowledgement]:
        """Publishes messages to several topics. All are stored, consecutively, or none is.

        Each item is a pair `(topic, message)`, where `message` is a `NewMessage` or a plain value. See `publish` for
        ordering, retries and further errors.

        Raises:
            RefusedError: If one message caused the rejection, `problem["topic"]` is that message's topic, and
                `problem["line"]` is its position in `messages`, counted from 1.
            ValueError: There are more than 1,000 messages or 4 MiB. The client never splits them into several requests,
                because the publish would no longer be atomic.
        """
        return run(self._queues.publish_all(messages, patience))

    @overload
    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None
    ) -> Generator[Event]: ...

    @overload
    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None, latest: bool
    ) -> Generator[Event | Reset]: ...

    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None, latest: bool = False
    ) -> Generator[Event | Reset]:
        """Yields the events of the given topics. If a node fails, the subscription resumes automatically.

        By default, the subscription gets the messages that are published after this call, even if your loop begins
        later, or connecting takes long. A subscription to a single topic finishes when that topic ends.

        Args:
            topics: The names of the topics.
            match: A pattern such as `orders:*`, or a list of patterns, that selects further topics.
            after: Starts after a cursor (the `id` of any event), at `"earliest"` (the oldest retained message), or at a
                time such as `"2026-11-21T23:00:00Z"` or `"10m"` (ten minutes ago).
            tail: Starts with the last `tail` messages of each topic.
            latest: Starts with the newest message of each topic, and skips to the newest ones whenever the link or your
                loop falls behind. With the `id` of such an event in `after`, only the changes follow.

        Raises:
            RefusedError: The subscription was rejected, and retrying can't help.
        """
        return as_blocking(Subscription(self._session, listed(*topics), listed(match), after, tail, latest).events())

    def pipe(
        self, topic: str, source: object, *, append: bool = False, sse: bool = False, patience: float = PIPE_PATIENCE
    ) -> PipeResult:
        """Publishes a stream of chunks, such as an LLM response, to a topic, in order and exactly once.

        Afterwards, `pipe` closes the source, and ends the topic with a final message whose value is `None`. After a
        failure, the final message has the header `"repl.end": "failed"`. Readers learn the cause only if the source's
        own events have shown it, and never get the text of an exception.

        If somebody else ends the topic or writes a different response to it, `pipe` closes the source at the next
        chunk, and returns a result with `stopped=True`.

        Args:
            topic: The name of the topic.
            source: An iterable of values, the result of a streaming call to the OpenAI, Anthropic or Google SDK, or an
                httpx response with Server-Sent Events. Each event's `event` field becomes the message's `type`, and its
                `data` field becomes the value.
            append: Appends to the topic's existing chunks, for example when a job resumes from a checkpoint. By
                default, `pipe` assumes that the source starts at the first chunk of the response: it skips chunks that
                are already stored, and stops if the topic holds different chunks.
            sse: Whether the iterable yields Server-Sent Events that are already encoded, as strings or bytes, like the
                body of an agent framework's response. They are then parsed like those of an httpx response.
            patience: The retry timeout for each batch of chunks, in seconds.

        Raises:
            ReplError: The source is truncated or reports an error (`source-failed`), the topic was deleted while `pipe`
                was running (`topic-deleted`), it has ended with another response (`topic-used`), or a chunk could not
                be stored.
            TypeError: `pipe` doesn't support this kind of source. The error message says what to pass instead.
            Exception: Any exception that the source raises.
        """
        backlog = Backlog(self._session.codec, append=append)
        return run(pipe(self._session, self._combiner, topic, source, backlog, patience, sse=sse))

    def response(
        self, topic: str, *, after: str | None = None, patience: float = PATIENCE
    ) -> Response[Generator[bytes]]:
        """Reads a topic as Server-Sent Events whose data is just the message value, for a route to return.

        The body fails over to other nodes. It ends without an error only after the topic's final message. Otherwise its
        last event is an error, which the clients of the AI SDK, AG-UI, TanStack AI and LangGraph get in their own
        protocols. If the stream can't be opened at all, the body is a JSON problem document (RFC 9457). The status is
        then that of the broker's rejection, or 503 if the broker can't be reached.

        Args:
            topic: The name of the topic.
            after: The id of the last event that the reader has. Pass the request's `Last-Event-ID` header unchecked: a
                text that isn't an event id gets the status 400. Default: the body begins with the topic's first event.
            patience: The retry timeout while no node responds, in seconds.
        """
        opened = run(respond(self._session, topic, after, patience))
        return Response(as_blocking(opened.body), opened.status, opened.headers)

    def revoke(
        self,
        *,
        subject: Id | None = None,
        token_id: str | None = None,
        ticket: str | None = None,
        patience: float = PATIENCE,
    ) -> None:
        """Revokes tokens or a ticket, and ends the streams that use them. Requires the `admin` permission.

        Pass exactly one of `subject` (all tokens of that user), `token_id` (the token with that `jti` claim) and
        `ticket` (a short-lived credential for URLs). With `subject`, the call takes up to a second, and tokens that are
        signed after it has returned are valid.
        """
        run(revoke(self._session, patience, subject=subject, token=token_id, ticket=ticket))

    def lift(self, *, subject: Id | None = None, token_id: str | None = None, patience: float = PATIENCE) -> None:
        """Lifts (undoes) a revocation, if it exists, so that the revoked tokens are valid again.

        Requires the `admin` and `lift` permissions.
        """
        run(lift(self._session, patience, subject=subject, token=token_id))

    def set_policy(self, pattern: str, *, patience: float = PATIENCE, **settings: Unpack[PolicySettings]) -> Policy:
        """Sets or replaces a policy: the settings that new topics get if their names match `pattern`.

        `PolicySettings` lists the settings. Existing topics stay as they are. Requires the `admin` permission.
        """
        return run(set_policy(self._session, pattern, settings, patience))

    def list_policies(self, *, patience: float = PATIENCE) -> list[Policy]:
        """Returns all policies, sorted by their patterns. Requires the `admin` permission."""
        return run(list_policies(self._session, patience))

    def delete_policy(self, pattern: str, *, patience: float = PATIENCE) -> None:
        """Deletes the policy of a pattern, if it has one. Requires the `admin` permission."""
        run(delete_policy(self._session, pattern, patience))

    def get_members(self, topic: str, *, patience: float = PATIENCE) -> list[Member]:
        """Returns the users who are subscribed to a topic, sorted by their ids.

        The topic must have presence turned on. Requires the `subscribe` permission for the topic.
        """
        return run(get_members(self._session, topic, patience))

    def is_online(self, user: Id, *, patience: float = PATIENCE) -> bool:
        """Returns whether a user is a member of any topic that has presence.

        Requires the `presence` permission for that user. In the permission, `**` matches every user id.
        """
        return run(is_online(self._session, user, patience))

    def close(self) -> None:
        """Closes this client's connections.

        Calls and subscriptions that are waiting in other threads raise a `ReplError` with the code `closed`.
        """
        self._io.closing.close()
        self._io.pools.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient:
    """The asyncio version of `Client`, with the same options.

    Several event loops may share one client. `token` may also be a coroutine function.
    """

    def __init__(
        self,
        url: Names,
        *,
        token: str | Callable[[], str | Awaitable[str]] | None = None,
        timeout: float = 10,
        keep_alive: float = 15,
        http: httpx.AsyncClient | Callable[[], httpx.AsyncClient] | None = None,
        encoder: Encoder | None = None,
        **unknown: Never,
    ) -> None:
        check_client_options(unknown)
        urls = listed(url)
        self._io = AsyncIO(http, needs_tls=needs_tls(urls))
        self._session = Session(self._io, urls, token, timeout, keep_alive, Codec(encoder))
        self._combiner = Combiner(self._session)
        self._queues = Queues(self._session, self._combiner)
        self._runs = RunTasks()

    async def publish(
        self,
        topic: str,
        value: object,
        *,
        key: str | None = None,
        type: str | None = None,
        headers: Mapping[str, str] | None = None,
        end: bool = False,
        patience: float = PATIENCE,
    ) -> Acknowledgement:
        """The async version of `Client.publish`. If the call is cancelled, the message may be stored anyway."""
        message = NewMessage(value, key=key, type=type, headers=headers, end=end)
        return (await self.publish_batch(topic, [message], patience=patience))[0]

    async def publish_batch(
        self, topic: str, messages: Iterable[NewMessage | object], *, patience: float = PATIENCE
    ) -> list[Acknowledgement]:
        """The async version of `Client.publish_batch`."""
        return await self._queues.publish(topic, messages, patience)

    async def publish_all(
        self, messages: Iterable[tuple[str, NewMessage | object]], *, patience: float = PATIENCE
    ) -> list[Acknowledgement]:
        """The async version of `Client.publish_all`."""
        return await self._queues.publish_all(messages, patience)

    @overload
    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None
    ) -> AsyncGenerator[Event]: ...

    @overload
    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None, latest: bool
    ) -> AsyncGenerator[Event | Reset]: ...

    def subscribe(
        self, *topics: Names, match: Names = (), after: str | None = None, tail: int | None = None, latest: bool = False
    ) -> AsyncGenerator[Event | Reset]:
        """The async version of `Client.subscribe`."""
        return Subscription(self._session, listed(*topics), listed(match), after, tail, latest).events()

    async def pipe(
        self, topic: str, source: object, *, append: bool = False, sse: bool = False, patience: float = PIPE_PATIENCE
    ) -> PipeResult:
        """The async version of `Client.pipe`, which also accepts async sources.

        If the call is cancelled, it ends the topic before the cancellation propagates.
        """
        backlog = Backlog(self._session.codec, append=append)
        return await pipe(self._session, self._combiner, topic, source, backlog, patience, sse=sse)

    async def response(
        self, topic: str, *, after: str | None = None, patience: float = PATIENCE
    ) -> Response[AsyncGenerator[bytes]]:
        """The async version of `Client.response`."""
        return await respond(self._session, topic, after, patience)

    def run_of(self, user: Id, id: Id, *, prefix: str = "answers") -> Run:
        """Returns the run of a model or an agent that belongs to a user, and has this id.

        Each pair of user and id has topics of its own, one level below `prefix`, so an id from a request can't select
        another user's run.

        Raises:
            TypeError: The user or the id is not a non-empty string, an integer or a UUID.
            ValueError: The two are too long for a topic's name.
        """
        return Run(self._session, self._combiner, self._queues, self._runs, prefix, user, id)

    async def revoke(
        self,
        *,
        subject: Id | None = None,
        token_id: str | None = None,
        ticket: str | None = None,
        patience: float = PATIENCE,
    ) -> None:
        """The async version of `Client.revoke`."""
        await revoke(self._session, patience, subject=subject, token=token_id, ticket=ticket)

    async def lift(self, *, subject: Id | None = None, token_id: str | None = None, patience: float = PATIENCE) -> None:
        """The async version of `Client.lift`."""
        await lift(self._session, patience, subject=subject, token=token_id)

    async def set_policy(
        self, pattern: str, *, patience: float = PATIENCE, **settings: Unpack[PolicySettings]
    ) -> Policy:
        """The async version of `Client.set_policy`."""
        return await set_policy(self._session, pattern, settings, patience)

    async def list_policies(self, *, patience: float = PATIENCE) -> list[Policy]:
        """The async version of `Client.list_policies`."""
        return await list_policies(self._session, patience)

    async def delete_policy(self, pattern: str, *, patience: float = PATIENCE) -> None:
        """The async version of `Client.delete_policy`."""
        await delete_policy(self._session, pattern, patience)

    async def get_members(self, topic: str, *, patience: float = PATIENCE) -> list[Member]:
        """The async version of `Client.get_members`."""
        return await get_members(self._session, topic, patience)

    async def is_online(self, user: Id, *, patience: float = PATIENCE) -> bool:
        """The async version of `Client.is_online`."""
        return await is_online(self._session, user, patience)

    async def aclose(self) -> None:
        """The async version of `Client.close`. It first waits for the runs that `run_of(…).start` has started."""
        try:
            await self._runs.join()
        finally:
            self._io.closing.close()
            await self._io.finish(self._io.pools.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
