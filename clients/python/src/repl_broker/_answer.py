"""Reads the Server-Sent Events of a provider, such as a model's answer, and tells a whole answer from a part."""

import json
import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from typing import Any

from ._errors import ReplError
from ._messages import NewMessage
from ._sse import Parser

OPENING = {"message_start", "response.created", "start-step", "text-start"}
CLOSING = {"message_stop", "response.completed", "response.incomplete", "finish"}

# What the AI SDK may send between `start` and its first step. After anything else, `start` was an application's own.
PREAMBLE = re.compile(r"(data|message|reasoning|source|text|tool)-|file\Z")

CUT = "the response stops before the provider's last event"


class Answer:
    """A proxy may turn a broken connection into one that ends. But the formats of Anthropic, OpenAI and the AI SDK
    mark where an answer begins and where it is finished. All writers of answers have these rules: see tests/answers.
    """

    def __init__(self) -> None:
        self._is_open = self._is_started = False
        self._unfinished: set[str] = set()
        self._finished: set[str] = set()

    def take(self, name: str | None, data: str) -> Iterator[NewMessage]:
        """Yields the event as a message, if it is stored. Raises `source-failed` if it reports an error."""
        members = _members(data)
        if name == "error" or (name is None and _is_set(members.get("error"))):
            raise source_failed(data)
        yield NewMessage(data, type=name)
        json_type = members["type"] if isinstance(members.get("type"), str) else None
        type = (name or "") if json_type is None else json_type
        is_under_way = self._is_open or self._is_started
        if type == "response.failed":
            raise source_failed(_text(_member(members, "response", "error", "message")) or data)
        if json_type == "error" and (is_under_way or "errorText" in members):
            raise source_failed(_text(members.get("errorText")) or data)
        if json_type == "abort" and is_under_way:
            raise source_failed("the answer was aborted")

        self._is_started = json_type == "start" or (self._is_started and bool(PREAMBLE.match(type)))
        self._is_open = type in OPENING or (self._is_open and type not in CLOSING)
        if data == "[DONE]":
            self._is_open = False
            # Some servers never send a `finish_reason`.
            if not self._finished:
                self._unfinished.clear()
            self._finished.clear()
        # Azure opens an answer with a chunk that has neither a choice nor a model.
        if members.get("model") == "" and members.get("choices") == []:
            self._take_choice({})
        if isinstance(choices := members.get("choices"), list):
            for choice in choices:
                if isinstance(choice, dict):
                    self._take_choice(choice)

    def check_whole(self) -> None:
        if self._is_open or self._is_started or self._unfinished:
            raise source_failed(CUT)

    def _take_choice(self, choice: dict[str, Any]) -> None:
        index = str(choice.get("index") or 0)
        goes_on = any(_is_set(_member(choice, "delta", name)) for name in ("content", "tool_calls"))
        if _is_set(choice.get("finish_reason")):
            self._unfinished.discard(index)
            self._finished.add(index)
        elif goes_on or index not in self._finished:
            self._finished.discard(index)
            self._unfinished.add(index)


async def pieces_of_stream(chunks: AsyncIterator[bytes]) -> AsyncGenerator[NewMessage, None]:
    """Yields a message for each event. Raises `source-failed` unless they make a whole answer."""
    parser, answer, is_empty = Parser(), Answer(), True
    try:
        async for chunk in chunks:
            for event in parser.feed(chunk):
                is_empty = False
                for piece in answer.take(None if event.type == "message" else event.type, event.data):
                    yield piece
    except ReplError:
        raise
    except Exception as error:
        raise source_failed(f"the response can't be read: {error!r}") from error
    if is_empty:
        raise source_failed("the response has no events")
    if parser.is_within_event:
        raise source_failed("the response stops within an event")
    answer.check_whole()


def source_failed(detail: str) -> ReplError:
    return ReplError("source-failed", detail)


def refused_by_provider(status: int) -> ReplError:
    """The body is not quoted: a provider's refusal may contain a part of the API key."""
    return source_failed(f"the response has the status {status}")


def _members(data: str) -> dict[str, Any]:
    try:
        members = json.loads(data)
    except (ValueError, RecursionError):
        return {}
    return members if isinstance(members, dict) else {}


def _member(value: object, *path: str) -> object:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _is_set(value: object) -> bool:
    """True as in JavaScript, where an empty object or list is."""
    return value not in (None, False, "")


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""
