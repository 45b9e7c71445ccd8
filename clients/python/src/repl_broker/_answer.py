"""Reads the Server-Sent Events of an LLM response (an *answer*), and detects if it is truncated or has failed."""

import json
import re
from collections.abc import Iterator
from typing import Any

from ._errors import ReplError
from ._messages import NewMessage
from ._sse import Parser

# The types of the events that begin and finish an answer. The names without `_` or `.` are those of Vercel's AI SDK.
PROVIDERS_OPENING = {"message_start", "response.created", "interaction.created"}
OPENING = PROVIDERS_OPENING | {"start-step", "text-start"}
CLOSING = {"message_stop", "response.completed", "response.incomplete", "interaction.completed", "finish"}

# The types of the events that end a run of AG-UI.
RUN_CLOSING = {"RUN_FINISHED", "RUN_ERROR"}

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

# The events that the AI SDK may send between `start` and its first step. If another event follows `start`, the stream
# is in the application's own format.
PREAMBLE = re.compile(r"(data|message|reasoning|source|text|tool)-|file\Z")

# The events of Vercel's AI SDK that carry content. If one follows an error, the SDK has recovered from the error.
CONTENT = {"text-delta", "tool-input-available", "tool-call", "file"}

# The types of the events of AG-UI, which TanStack AI uses too, and those of the AI SDK.
AG_UI_TYPES = re.compile(
    r"(RUN|STEP|TEXT|TOOL|STATE|MESSAGES|ACTIVITY|REASONING|THINKING|SUBAGENT)_[A-Z_]+\Z|(RAW|CUSTOM)\Z"
)
AI_SDK_TYPES = re.compile(r"(start|finish|data|message|reasoning|source|text|tool)-|(start|finish|abort|error|file)\Z")

# The names of LangGraph's events. A subgraph's namespace or a subtype may follow.
LANGGRAPH_NAMES = re.compile(r"(metadata|values|updates|messages|custom|events|debug|tasks|checkpoints|tools)(\Z|[|/])")

# A line that looks like an SSE field. The standard tells readers to ignore fields that they don't know.
UNKNOWN_FIELD = re.compile(r"[A-Za-z0-9_-]+(:|\n|\Z)")

# Ollama's native API sends JSON lines instead of Server-Sent Events. Each line has a `done` field.
OLLAMA_LINE = re.compile(r'"done":\s*(true|false)')

ENDED_WITH = "the provider ended the answer with the reason {}"
CUT = "the response stops before the provider's last event"


class EventStream:
    """Turns the body of a provider's response into messages."""

    def __init__(self) -> None:
        self._parser = Parser()
        self._answer = Answer()
        self.is_empty = True

    def feed(self, chunk: bytes) -> Iterator[NewMessage]:
        for event in self._parser.feed(chunk):
            text = self._parser.take_stray_text()
            if text and not UNKNOWN_FIELD.match(text):
                raise source_failed(f"the response has text that is no event: {text}")

            self.is_empty = False
            yield from self._answer.take(None if event.type == "message" else event.type, event.data)

    def check_whole(self) -> None:
        """Raises `source-failed` unless the body, which has now ended, was a complete answer."""
        is_cut = self._parser.is_within_event
        self._parser.end()

        if text := self._parser.take_stray_text():
            advice = ": use Ollama's /v1/chat/completions" if OLLAMA_LINE.search(text) else ""
            # A response without events may be an error that contains a part of the API key, so it is not quoted.
            cause = f"no events{advice}" if self.is_empty else f"text that is no event: {text}"
            raise source_failed(f"the response has {cause}")

        self._answer.check_whole(is_within_event=is_cut)


class Answer:
    """Follows the events of an answer, to tell whether it is complete.

    The end of the body proves nothing, since a proxy may turn a broken connection into a normal end. But the known
    providers, the AI SDK and AG-UI mark where an answer begins and finishes. All clients share these rules: see
    tests/answers.
    """

    def __init__(self) -> None:
        # Whether the events have a provider's format, rather than that of the AI SDK or the application.
        self._is_provider = False
        # Whether an opening event still awaits its closing event.
        self._is_open = False
        # Whether the AI SDK has sent `start`, but not yet its first step.
        self._is_in_preamble = False
        # Whether a run of AG-UI has started, and has not ended.
        self._is_running = False
        # The indexes of the choices (alternative completions) that still await their finish reason.
        self._unfinished: set[str] = set()
        # The indexes of the choices whose finish reason has arrived.
        self._finished: set[str] = set()
        # The name and data of an error event. It fails the answer if it is the last event, and is stored otherwise.
        self._held_error: tuple[str | None, str] | None = None
        # An error that the AI SDK or AG-UI has reported. It fails the answer unless more content or a new run follows.
        self._sdk_error: str | None = None

    def take(self, name: str | None, data: str) -> Iterator[NewMessage]:
        """Yields the messages to store. Raises `source-failed` if the event shows that the answer has failed."""
        members = _parse_object(data)
        data_type = _type_field(members)
        type = (name or "") if data_type is None else data_type
        choices = list(_choices(members))
        self._is_provider |= type in PROVIDERS_OPENING or bool(choices)

        if self._held_error:
            error_name, error_data = self._held_error
            if data == "[DONE]":
                raise source_failed(error_data)
            self._held_error = None
            # The answer continues, so store the error event. It is renamed, since the broker reserves the type `error`.
            yield NewMessage(error_data, type=error_name and "source.error")

        may_be_sdk_error = not self._is_provider and name != "error" and data_type == "error"
        is_unnamed_error = not name and _is_set(members.get("error")) and data_type != "RUN_ERROR"
        is_provider_error = self._is_provider and data_type == "error"
        if may_be_sdk_error and (_is_set(members.get("errorText")) or self._is_open):
            self._sdk_error = self._sdk_error or _text(members.get("errorText")) or data
        elif name == "error" or is_unnamed_error or is_provider_error:
            if self._is_provider:
                raise source_failed(data)
            self._held_error = name, data
            return

        yield NewMessage(data, type=name)

        # The checks below come after the `yield`, so that subscribers also get the event that reports the failure.
        if type == "response.failed":
            raise source_failed(_text(_member(members, "response", "error", "message")) or data)
        if self._is_provider:
            check_reasons(*_reasons(type, members), *(reason for _, reason, _ in choices))
        if data_type == "finish" and members.get("finishReason") == "error":
            self._sdk_error = self._sdk_error or ENDED_WITH.format("error")
        if data_type == "RUN_ERROR" and not name and _is_set(members.get("error")):
            self._sdk_error = self._sdk_error or _text(members.get("message")) or data
        if data_type == "abort" and (self._is_open or self._is_in_preamble):
            raise source_failed("the answer was aborted")

        if data_type in CONTENT or data_type == "RUN_STARTED":
            self._sdk_error = None
        self._is_in_preamble = data_type == "start" or (self._is_in_preamble and bool(PREAMBLE.match(type)))
        self._is_open = type in OPENING or (self._is_open and type not in CLOSING)
        # An application's own event of the type `RUN_STARTED` has no `runId`.
        begins_run = data_type == "RUN_STARTED" and isinstance(members.get("runId"), str)
        self._is_running = begins_run or (self._is_running and data_type not in RUN_CLOSING)

        if data == "[DONE]":
            self._take_done()
        for index, reason, content in choices:
            self._take_choice(str(index or 0), _is_set(reason), any(map(_is_set, content)))

    def check_whole(self, *, is_within_event: bool = False) -> None:
        """Raises `source-failed` unless the events so far form a complete answer."""
        if self._held_error:
            raise source_failed(self._held_error[1])
        if is_within_event:
            raise source_failed("the response stops within an event")
        if self._sdk_error or self._is_open or self._is_in_preamble or self._is_running or self._unfinished:
            raise source_failed(self._sdk_error or CUT)

    def _take_done(self) -> None:
        self._is_open = False
        # Some servers never send a `finish_reason`. If no choice has had one, `[DONE]` finishes all choices.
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
    """The error for a provider's error status. It omits the body, which may contain a part of the API key."""
    return source_failed(f"the response has the status {status}")


def check_reasons(*reasons: object) -> None:
    """Raises `source-failed` if a finish reason or a status reports an abort or an error."""
    for reason in reasons:
        # Gemini's OpenAI-compatible endpoint adds a prefix, as in `function_call_filter: MALFORMED_FUNCTION_CALL`.
        if _text(reason).rpartition(": ")[2] in FAILURE_REASONS:
            raise source_failed(ENDED_WITH.format(reason))


def error_members_for(sample: NewMessage | None, name: str, message: str) -> list[dict[str, str]]:
    """The fields by which the client that reads events like `sample` recognizes an error, for each event to send.

    Without a sample, it takes two events: AG-UI's clients need a `type`, and the AI SDK skips an unknown one.
    """
    if not sample:
        return [{"type": "RUN_ERROR", "name": name, "message": message}, {}]

    type = _type_of(sample)
    if AG_UI_TYPES.match(type):
        return [{"type": "RUN_ERROR", "message": message}]
    if AI_SDK_TYPES.match(type) and not sample.type:
        return [{"type": "error", "errorText": message}]
    if LANGGRAPH_NAMES.match(sample.type or ""):
        return [{"name": name, "message": message}]
    return [{}]


def is_run_error(event: NewMessage) -> bool:
    """Whether an event is the error with which a run of AG-UI ends."""
    return _type_of(event) == "RUN_ERROR"


def begins_gemini(data: str) -> bool:
    """Whether the first event of an answer is from Gemini's `generateContent`."""
    members = _parse_object(data)
    has_candidate = any(map(_is_gemini_candidate, _objects(members.get("candidates"))))
    return has_candidate or "usageMetadata" in members or "promptFeedback" in members


def _type_of(event: NewMessage) -> str:
    return _text(_member(_parse_object(event.value) if isinstance(event.value, str) else event.value, "type"))


def _type_field(members: dict[str, Any]) -> str | None:
    """The type that an event states in its JSON data."""
    for name in ("type", "event_type"):
        if isinstance(value := members.get(name), str):
            return value
    return None


def _reasons(type: str, members: dict[str, Any]) -> list[object]:
    """The finish reason or status in an event of Anthropic's messages, OpenAI's responses or Gemini's interactions."""
    if type == "message_delta":
        return [_member(members, "delta", "stop_reason")]
    if type.startswith("response."):
        return [_member(members, "response", "status")]
    if type.startswith("interaction."):
        return [_member(members, "interaction", "status"), members.get("status")]
    return []


def _choices(members: dict[str, Any]) -> Iterator[tuple[object, object, list[object]]]:
    """Yields the index, finish reason and content of each of OpenAI's choices and Gemini's candidates."""
    # Azure opens an answer with a chunk that has neither a choice nor a model. Count it as the start of choice 0, so
    # that an answer that stops right after this chunk is recognized as truncated.
    if members.get("model") == "" and members.get("choices") == []:
        yield 0, None, []

    choices = _objects(members.get("choices"))
    if any("delta" in each or "finish_reason" in each for each in choices):
        for each in choices:
            content = [_member(each, "delta", name) for name in ("content", "tool_calls")]
            yield each.get("index"), each.get("finish_reason"), content

    candidates = _objects(members.get("candidates"))
    if any(map(_is_gemini_candidate, candidates)):
        for each in candidates:
            parts = _objects(_member(each, "content", "parts"))
            content = [part.get(name) for part in parts for name in ("text", "functionCall", "functionResponse")]
            yield each.get("index"), each.get("finishReason"), content


def _is_gemini_candidate(candidate: dict[str, Any]) -> bool:
    parts = _member(candidate, "content", "parts")
    role = _member(candidate, "content", "role")
    return _is_set(candidate.get("finishReason")) or isinstance(parts, list) or role == "model"


def _parse_object(data: str) -> dict[str, Any]:
    try:
        members = json.loads(data)
    except ValueError, RecursionError:
        return {}
    return members if isinstance(members, dict) else {}


def _member(value: object, *path: str) -> object:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _objects(value: object) -> list[dict[str, Any]]:
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _is_set(value: object) -> bool:
    """Whether a value is truthy by JavaScript's rules. Unlike in Python, empty objects and lists are truthy."""
    return value not in (None, False, "")


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""
