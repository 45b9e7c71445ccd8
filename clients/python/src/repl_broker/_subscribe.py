"""A subscription: one stream, resumed from its cursor over any number of connections and nodes."""

from collections.abc import AsyncGenerator, Iterator, Sequence
from datetime import datetime
from typing import Any

import httpx

from ._delivered import Delivered
from ._exchange import Request
from ._grants import have_same_grants
from ._json import parse
from ._latest import Lateness, without_values
from ._messages import Deleted, Ended, Event, Gap, Message, Ready, Reset
from ._parts import Joiner
from ._patience import Patience
from ._session import Attempts, Session, log
from ._sse import Parser, StreamEvent
from ._start import Reopen, Start

# A connection counts as dead after this many missed heartbeats. A single heartbeat may merely be delayed.
HEARTBEATS_MISSED_MAX = 2

# A gap lists at most this many topics. If its list is full or empty, any topic may be affected.
GAP_TOPICS_MAX = 100

BUFFERED = "the node answers, but its stream doesn't begin: a proxy seems to buffer it (docs/reverse-proxy.md)"


class Subscription:
    def __init__(
        self,
        session: Session,
        topics: Sequence[str],
        patterns: Sequence[str],
        after: str | None,
        tail: int | None,
        latest: bool = False,
    ) -> None:
        if latest and tail is not None:
            raise TypeError("`latest` starts with the newest message of each topic: leave out `tail`")

        self._session = session
        self._attempts = Attempts(session)
        self._selection = {"topic": topics, "match": patterns}
        self._after = after
        self._tail = "latest" if latest else tail
        self._is_latest = latest
        self._start = None if latest else Start.now(after, tail, session.acknowledged)
        # Marks the messages that this client had delivered before this subscription began. They are filtered out, since
        # a lagging node may send them as if they were new, even after `Ready`.
        starts_now = self._start and not self._start.wants_history
        self._delivered_before = session.delivered.copy() if starts_now else Delivered()
        self._topics = set(topics)
        self._is_one_topic = len(self._topics) == 1 and not patterns
        self._cursor = ""
        # The token of the previous connection.
        self._token = ""
        self._joiner = Joiner()
        # The newest cursor that is safe to resume from. It is not advanced by the parts of a message that is still
        # being reassembled, since resuming there would lose the earlier parts.
        self._resumable = after or ""
        # The topics whose end was already delivered. The broker repeats `repl.end` on each connection.
        self._ended: set[str] = set()

    async def events(self) -> AsyncGenerator[Event | Reset]:
        io = self._session.io
        attempts = self._attempts

        while True:
            await attempts.wait(Patience())
            async with attempts:
                response = None
                parser = Parser()
                has_begun = False
                try:
                    silence = HEARTBEATS_MISSED_MAX * self._session.keep_alive
                    response = await attempts.open_stream(self._request(), silence)
                    if self._start:
                        self._start.check_response(response.headers)
                    if self._is_latest:
                        self._start_over_if_grants_changed()
                    lateness = Lateness(response.headers) if self._is_latest else None

                    async for chunk in io.chunks(response):
                        has_begun = True
                        for event in self._feed(parser, chunk):
                            yield event
                            if isinstance(event, Ended) and self._is_one_topic:
                                return
                            if lateness and lateness.is_late(event):
                                raise Reopen
                        await attempts.check_token()
                except Reopen:
                    self._cursor = self._resumable if self._is_latest else ""
                    attempts.made_progress()
                    continue
                except httpx.ReadTimeout:
                    # If the stream has sent nothing but another request succeeds quickly, a proxy is probably buffering
                    # the stream. On a slow link, the other request would be slow too.
                    if not has_begun and await attempts.probe(self._session.timeout / 4):
                        raise attempts.error("buffered", BUFFERED) from None
                    raise
                finally:
                    if response:
                        await io.close(response)

                raise attempts.error("ended", "the stream has ended", parser.retry)

    def _request(self) -> Request:
        given = {name: str(each) for name, each in [("after", self._after), ("tail", self._tail)] if each is not None}
        start = self._start.query(self._session.round_trip) if self._start else given

        headers = {"Accept": "text/event-stream"}
        if self._cursor:
            # This header takes precedence over `after` and `tail`.
            headers["Last-Event-ID"] = self._cursor
        return Request("GET", "/sse", {**self._selection, **start}, headers)

    def _start_over_if_grants_changed(self) -> None:
        """Raises `Reopen` to get all topics again if a new token may allow more or fewer of them."""
        previous, self._token = self._token, self._attempts.token
        names = [*self._selection["topic"], *self._selection["match"]]
        if self._token == previous or have_same_grants(previous, self._token, names):
            return

        if (id := without_values(self._cursor)) != self._cursor:
            self._resumable = id
            raise Reopen

    def _feed(self, parser: Parser, chunk: bytes) -> Iterator[Event | Reset]:
        try:
            for event in parser.feed(chunk):
                data = parse(event.data)
                if self._is_wanted(event, data):
                    for each in self._interpret(event, data):
                        self._note_delivery(each)
                        yield each

                self._cursor = event.id or self._cursor
                if not self._joiner.unfinished:
                    self._resumable = self._cursor or self._resumable

                if event.type == "repl.auth":
                    self._attempts.discard_token()
                    raise self._attempts.error("ended", "the token has expired or was revoked")
                if event.type == "repl.move":
                    raise self._attempts.error("ended", "the node sends its streams away", parser.retry)
                self._attempts.made_progress()
        except (ValueError, LookupError, TypeError) as error:
            raise self._attempts.error("not-a-broker", f"an event is unreadable: {error!r}") from error

    def _note_delivery(self, event: Event | Reset) -> None:
        self._session.has_met_broker = True
        self._resumable = event.id
        if self._start:
            self._start.note_delivered()

    def _is_wanted(self, event: StreamEvent, data: dict[str, Any]) -> bool:
        """Returns `False` for events before the start, and clears `_start` once it is reached. May raise `Reopen`."""
        if not (start := self._start):
            return True

        match event.type:
            case "repl.ready":
                self._start = None
            case "repl.gap":
                start.check_gap(data["topics"])
            case "repl.topic":
                return start.wants_deletion(data["topic"])
            case type if not type.startswith("repl."):
                created_at = datetime.fromisoformat(data["createdAt"])
                if start.has_tail:
                    start.check_tail(event.id, created_at)
                elif start.is_old(event.id, created_at):
                    start.note_skipped(len(event.data))
                    return False
                else:
                    self._start = None
        return True

    def _interpret(self, event: StreamEvent, data: dict[str, Any]) -> Iterator[Event | Reset]:
        id = event.id
        match event.type:
            case "repl.ready":
                # While a message is being reassembled, report the last safe cursor. Resuming from the current cursor
                # would lose the parts that have already arrived.
                yield Ready(id=self._resumable if self._joiner.unfinished and self._resumable else id)
            case "repl.gap":
                if data["reason"] == "epoch":
                    # The cluster may have been rolled back, and may reuse old cursors for new messages. Forget the
                    # cursors seen so far, so that no new message is mistaken for an old one.
                    self._delivered_before = Delivered()
                    self._session.acknowledged = ""

                for topic in list(self._joiner.unfinished):
                    if topic in data["topics"] or len(data["topics"]) in (0, GAP_TOPICS_MAX):
                        del self._joiner.unfinished[topic]

                yield Gap(
                    id=id,
                    requested=data["requested"],
                    first_available=data["firstAvailable"],
                    reason=data["reason"],
                    topics=tuple(data["topics"]),
                )
            case "repl.reset":
                yield Reset(id=id)
            case "repl.topic":
                self._ended.discard(data["topic"])
                self._joiner.unfinished.pop(data["topic"], None)
                yield Deleted(id=id, topic=data["topic"])
            case "repl.end" if data["topic"] not in self._ended:
                yield self._end(id, data["topic"])
            case type if not type.startswith("repl."):
                self._ended.discard(data["topic"])
                message = Message(
                    id=id,
                    topic=data["topic"],
                    seq=data["seq"],
                    value=data["value"],
                    type=data.get("type"),
                    headers=data["headers"],
                    created_at=datetime.fromisoformat(data["createdAt"]),
                    end=data.get("end", False),
                )
                if not self._delivered_before.covers(message):
                    yield from self._join_parts(message)
                if message.end:
                    yield self._end(id, message.topic)

    def _join_parts(self, message: Message) -> Iterator[Message | Gap]:
        id = message.id
        topic = message.topic
        try:
            whole = self._joiner.take(message)
        except (ValueError, RecursionError) as error:
            log.warning("piece-incomplete: a large piece of %r is skipped: %s", topic, error)
            yield Gap(id=id, requested=self._resumable or id, first_available=id, reason="retention", topics=(topic,))
        else:
            # The ids of the latest values are not points in the cluster's order.
            if whole and not self._is_latest:
                self._session.delivered.add(whole)
            if whole:
                yield whole

    def _end(self, id: str, topic: str) -> Ended:
        self._joiner.unfinished.pop(topic, None)
        if topic in self._topics:
            self._ended.add(topic)
        return Ended(id=id, topic=topic)
