"""Reads the Server-Sent Events of a provider, such as a model's answer, and tells a whole answer from a part."""

import json
import re
from collections.abc import Iterator
from typing import Any

from ._errors import ReplError
from ._messages import NewMessage
from ._sse import Parser

PROVIDERS_OPENING = {"message_start", "response.created", "interaction.created"}
OPENING = PROVIDERS_OPENING | {"start-step", "text-start"}
CLOSING = {"message_stop", "response.completed", "response.incomplete", "interaction.completed", "finish"}

# The finish reasons and statuses that report an abort or an error. Limits and content filters are not failures.
FAILURE_REASONS = (
    # Servers that are compatible with OpenAI's chat: vLLM, Mistral, OpenRouter, DeepSeek and Z.AI.
    "abort",
    "aborted",
    "error",
    "insufficient_system_resource",
    "network_error",
    # OpenAI's responses and Gemini's interactions.
    "cancelled",
    "failed",
    # Anthropic.
    "schema_enforcement_failed",
    # Gemini.
    "MALFORMED_FUNCTION_CALL",
    "MALFORMED_RESPONSE",
    "MISSING_THOUGHT_SIGNATURE",
    "TOO_MANY_TOOL_CALLS",
    "UNEXPECTED_TOOL_CALL",
)

# What the AI SDK may send between `start` and its first step. After anything else, `start` was an application's own.
PREAMBLE = re.compile(r"(data|message|reasoning|source|text|tool)-|file\Z")

# Parts of the AI SDK that show that an answer has followed an error.
CONTENT = {"text-delta", "tool-input-available", "tool-call", "file"}

# The standard tells readers to ignore a field that they don't know.
UNKNOWN_FIELD = re.compile(r"[A-Za-z0-9_-]+(:|\n|\Z)")

# Ollama's own API sends lines of JSON, each with this member.
OLLAMA_LINE = re.compile(r'"done":\s*(true|false)')

ENDED_WITH = "the provider ended the answer with the reason {}"
CUT = "the response stops before the provider's last event"


class EventStream:
    """The answer in the body of a response."""

    def __init__(self) -> None:
        self._parser, self._answer = Parser(), Answer()
        self.is_empty = True

    def feed(self, chunk: bytes) -> Iterator[NewMessage]:
        for event in self._parser.feed(chunk):
            if (text := self._parser.take_stray_text()) and not UNKNOWN_FIELD.match(text):
                raise source_failed(f"the response has text that is no event: {text}")
            self.is_empty = False
            yield from self._answer.take(None if event.type == "message" else event.type, event.data)

    def check_whole(self) -> None:
        is_cut = self._parser.is_within_event
        self._parser.end()
        if text := self._parser.take_stray_text():
            advice = ": use Ollama's /v1/chat/completions" if OLLAMA_LINE.search(text) else ""
            # A response without events is not quoted, since it may be the provider's refusal.
            cause = f"no events{advice}" if self.is_empty else f"text that is no event: {text}"
            raise source_failed(f"the response has {cause}")
        self._answer.check_whole(is_within_event=is_cut)


class Answer:
    """A proxy may turn a broken connection into one that ends. But the formats of the known providers and the AI SDK
    mark where an answer begins and where it is finished. All writers of answers have these rules: see tests/answers.
    """

    def __init__(self) -> None:
        self._is_provider = self._is_open = self._is_started = False
        self._unfinished: set[str] = set()
        self._finished: set[str] = set()
        # An error that is an application's own event if another one follows.
        self._held: tuple[str | None, str] | None = None
        # An error of the AI SDK that no answer has followed yet.
        self._cause: str | None = None

    def take(self, name: str | None, data: str) -> Iterator[NewMessage]:
        """Yields the messages to store. Raises `source-failed` if the event shows that the answer has failed."""
        members = _members(data)
        own = next((each for each in map(members.get, ("type", "event_type")) if isinstance(each, str)), None)
        type, choices = (name or "") if own is None else own, list(_choices(members))
        self._is_provider |= type in PROVIDERS_OPENING or bool(choices)

        if held := self._held:
            if data == "[DONE]":
                raise source_failed(held[1])
            self._held = None
            # The broker reserves the type `error`.
            yield NewMessage(held[1], type=held[0] and "source.error")

        may_be_part = not self._is_provider and name != "error" and own == "error"
        if may_be_part and (_is_set(members.get("errorText")) or self._is_open):
            self._cause = self._cause or _text(members.get("errorText")) or data
        elif name == "error" or (not name and _is_set(members.get("error"))) or (self._is_provider and own == "error"):
            if self._is_provider:
                raise source_failed(data)
            self._held = name, data
            return

        yield NewMessage(data, type=name)
        if type == "response.failed":
            raise source_failed(_text(_member(members, "response", "error", "message")) or data)
        if self._is_provider:
            check_reasons(*_reasons(type, members), *(reason for _, reason, _ in choices))
        if own == "finish" and members.get("finishReason") == "error":
            self._cause = self._cause or ENDED_WITH.format("error")
        if own == "abort" and (self._is_open or self._is_started):
            raise source_failed("the answer was aborted")
        if own in CONTENT:
            self._cause = None
        self._is_started = own == "start" or (self._is_started and bool(PREAMBLE.match(type)))
        self._is_open = type in OPENING or (self._is_open and type not in CLOSING)
        if data == "[DONE]":
            self._take_done()
        for index, reason, content in choices:
            self._take_choice(str(index or 0), _is_set(reason), any(map(_is_set, content)))

    def check_whole(self, *, is_within_event: bool = False) -> None:
        if self._held:
            raise source_failed(self._held[1])
        if is_within_event:
            raise source_failed("the response stops within an event")
        if self._cause or self._is_open or self._is_started or self._unfinished:
            raise source_failed(self._cause or CUT)

    def _take_done(self) -> None:
        self._is_open = False
        # Some servers never send a `finish_reason`.
        if not self._finished:
            self._unfinished.clear()
        self._finished.clear()

    def _take_choice(self, index: str, is_finished: bool, has_content: bool) -> None:
        if is_finished:
            self._unfinished.discard(index)
            self._finished.add(index)
        elif has_content or index not in self._finished:
            self._finished.discard(index)
            self._unfinished.add(index)


def source_failed(detail: str) -> ReplError:
    return ReplError("source-failed", detail)


def refused_by_provider(status: int) -> ReplError:
    """The body is not quoted: a provider's refusal may contain a part of the API key."""
    return source_failed(f"the response has the status {status}")


def check_reasons(*reasons: object) -> None:
    """Raises `source-failed` if a finish reason or a status reports an abort or an error."""
    for reason in reasons:
        # Gemini's OpenAI-compatible endpoint adds a prefix, as in `function_call_filter: MALFORMED_FUNCTION_CALL`.
        if _text(reason).rpartition(": ")[2] in FAILURE_REASONS:
            raise source_failed(ENDED_WITH.format(reason))


def _reasons(type: str, members: dict[str, Any]) -> list[object]:
    """The finish reason or the status that a provider's event reports, in the formats without choices."""
    if type == "message_delta":
        return [_member(members, "delta", "stop_reason")]
    if type.startswith("response."):
        return [_member(members, "response", "status")]
    if type.startswith("interaction."):
        return [_member(members, "interaction", "status"), members.get("status")]
    return []


def _choices(members: dict[str, Any]) -> Iterator[tuple[object, object, list[object]]]:
    """The index, the reason to finish and the content of OpenAI's choices and Gemini's candidates."""
    choices, candidates = _objects(members.get("choices")), _objects(members.get("candidates"))
    # Azure opens an answer with a chunk that has neither a choice nor a model.
    if members.get("model") == "" and members.get("choices") == []:
        yield 0, None, []
    if any("delta" in each or "finish_reason" in each for each in choices):
        for each in choices:
            content = [_member(each, "delta", name) for name in ("content", "tool_calls")]
            yield each.get("index"), each.get("finish_reason"), content
    if any(map(_is_of_gemini, candidates)):
        for each in candidates:
            parts = _objects(_member(each, "content", "parts"))
            content = [part.get(name) for part in parts for name in ("text", "functionCall", "functionResponse")]
            yield each.get("index"), each.get("finishReason"), content


def _is_of_gemini(candidate: dict[str, Any]) -> bool:
    parts, role = (_member(candidate, "content", name) for name in ("parts", "role"))
    return _is_set(candidate.get("finishReason")) or isinstance(parts, list) or role == "model"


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


def _objects(value: object) -> list[dict[str, Any]]:
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _is_set(value: object) -> bool:
    """True as in JavaScript, where an empty object or list is."""
    return value not in (None, False, "")


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""
