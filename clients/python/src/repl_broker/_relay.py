"""Reads the events of one topic up to its final message, over any number of connections and nodes.

It reads a raw stream, because the node then reassembles large events, reports a writer that never starts, and sends a
heartbeat every two seconds. Those heartbeats let a blocking reader keep its own connection alive without a thread.
"""

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from ._answer import is_run_error
from ._errors import PROBLEM_TYPE, RefusedError, UnavailableError
from ._exchange import Request
from ._format import INTERRUPTED, Format
from ._json import parse
from ._messages import NewMessage
from ._parts import PART_HEADER
from ._patience import Patience
from ._request import request, segment
from ._session import Attempts, Session
from ._sse import Parser
from ._start import is_at_or_before
from ._subscribe import HEARTBEATS_MISSED_MAX

# The form of a cursor. The broker's `after` parameter also accepts other texts, such as times.
CURSOR = re.compile(r"[0-9a-hjkmnp-tv-z]{8}-(0|[1-9][0-9]{0,17})")

# The page size for getting past the heartbeats that follow a topic's last event.
HEARTBEATS_PAGE_SIZE = 100

INCOMPLETE = "topic-incomplete"

# The texts that the TypeScript client has for these reasons of an incomplete topic.
DETAILS = {"gap": "Messages are missing.", "idle": "The writer fell silent."}


class Relay:
    def __init__(self, session: Session, topic: str, after: str | None, patience: float, format: Format) -> None:
        self._session = session
        self._attempts = Attempts(session)
        self._path = f"/topics/{segment(topic)}"
        # The id of the last event that the reader has.
        self._cursor = after or ""
        self._patience = patience
        # The retry timeout of the current outage, if there is one.
        self._outage: Patience | None = None
        self._format = format

    async def texts(self) -> AsyncGenerator[str]:
        """Yields events, heartbeats and the comment that ends them. Raises a `ReplError` if they are incomplete."""
        if self._cursor and not CURSOR.fullmatch(self._cursor):
            raise problem(400, "invalid-cursor", "Invalid cursor", detail="The id of the last event is invalid.")

        try:
            while True:
                self._outage = self._outage or Patience(self._patience)
                await self._attempts.wait(self._outage)
                async with self._attempts, aclosing(self._read_connection()) as texts:
                    async for text in texts:
                        yield text
                    break
        except RefusedError as error:
            if error.code != INCOMPLETE or self._format.last:
                raise

            # This response has no event. The stored ones show the reader's protocol, and whether it has the error.
            newest = await self._newest_messages()
            self._format.sample = next((_event_of(each) for each in newest if not each.get("end")), None)
            if not any(each["id"] == self._cursor and is_run_error(_event_of(each)) for each in newest):
                raise
        yield self._format.end()

    async def _read_connection(self) -> AsyncGenerator[str]:
        """Yields the text for each chunk of one connection. Raises unless it has reached the topic's end."""
        io = self._session.io
        stream = Request("GET", f"{self._path}/sse", {"format": "raw", "after": self._cursor or "earliest"})
        try:
            response = await self._attempts.open_stream(stream, HEARTBEATS_MISSED_MAX * self._session.keep_alive)
        except UnavailableError as error:
            if error.status != 204:
                raise
            # The topic has ended at the cursor or before it.
            if self._has_all(await self._newest_messages()):
                return
            raise _incomplete("gap", DETAILS["gap"]) from None

        parser = Parser()
        has_begun = False
        try:
            async for chunk in io.chunks(response):
                events = list(parser.feed(chunk))
                cut = events.pop() if events and events[-1].type == "error" else None
                if events:
                    self._cursor = events[-1].id

                # A node's greeting is no progress, since the stream may fail right after it each time.
                if events or (has_begun and not cut):
                    self._attempts.made_progress()
                    self._outage = None
                has_begun = True

                yield "".join(map(self._format.event, events)) or self._format.heartbeat()
                if cut:
                    raise self._error_for(parse(cut.data)["error"])
                await self._attempts.check_token()
        finally:
            await io.close(response)

        # Some proxies make a broken connection look like the end of the response.
        if not self._has_all(await self._newest_messages()):
            raise self._attempts.error("ended", "the stream has ended", parser.retry)

    def _error_for(self, cut: dict[str, Any]) -> Exception:
        """Converts the `error` event of a raw stream into a final error, or into one that causes another attempt."""
        if cut["code"] == INCOMPLETE:
            is_empty = cut["reason"] == "idle" and not self._cursor
            detail = "Nothing was published." if is_empty else DETAILS.get(cut["reason"], cut["detail"])
            return _incomplete(cut["reason"], detail)

        if cut["code"] != INTERRUPTED:
            self._attempts.discard_token()
        return self._attempts.error("ended", cut["detail"])

    def _has_all(self, newest: list[dict[str, Any]]) -> bool:
        """Whether the topic is complete, and its last messages are either delivered or no events."""
        if not newest or not newest[0].get("end") or "repl.end" in newest[0]["headers"]:
            return False

        final, *earlier = newest
        if final["value"] is not None:
            return bool(final["id"] == self._cursor)
        return all(is_at_or_before(each["id"], self._cursor) for each in earlier)

    async def _newest_messages(self) -> list[dict[str, Any]]:
        """Returns the topic's last two messages apart from unfinished parts, newest first, or none if it is gone."""
        path = f"{self._path}/messages"
        query = {"reverse": "true", "limit": "2"}
        newest: list[dict[str, Any]] = []
        while True:
            try:
                page = await request(self._session, "GET", path, Patience(self._patience), _messages, query=query)
            except RefusedError:
                return []

            newest += [each for each in page if not _is_unfinished_part(each)]
            if len(newest) >= 2 or len(page) < 2:
                return newest[:2]
            query |= {"before": page[-1]["id"], "limit": str(HEARTBEATS_PAGE_SIZE)}


def problem(status: int, code: str, title: str, *, detail: str, reason: str | None = None) -> RefusedError:
    members = {"type": PROBLEM_TYPE + code, "title": title, "status": status, "code": code}
    return RefusedError(code, detail, status, {**members, **({"reason": reason} if reason else {}), "detail": detail})


def _incomplete(reason: str, detail: str) -> RefusedError:
    return problem(410, INCOMPLETE, "The topic is incomplete", reason=reason, detail=detail)


def _messages(body: dict[str, Any]) -> list[dict[str, Any]]:
    return list(body["messages"])


def _event_of(message: dict[str, Any]) -> NewMessage:
    return NewMessage(message["value"], type=message.get("type"))


def _is_unfinished_part(message: dict[str, Any]) -> bool:
    number, _, count = message["headers"].get(PART_HEADER, "/").partition("/")
    return bool(number != count)
