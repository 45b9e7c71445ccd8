"""Lets `pipe` read the SDKs of OpenAI, Anthropic and Google. It recognizes them by module name, without imports."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress

from ._answer import CUT, Answer, check_reasons, refused_by_provider, source_failed
from ._errors import ReplError
from ._json import Model, compact, is_model
from ._messages import NewMessage

# The packages whose streams expose their HTTP response. Most of Google's streams are plain generators.
WITH_RESPONSES = ("openai.", "anthropic.")
GOOGLE = ("google.genai.",)

# Matches the name of an SDK's event class, including a generic one such as `ContentDoneEvent[T]`.
EVENT_CLASS = re.compile(r"(Event|Chunk)\b")

# The prefixes of the event names in Anthropic's Messages API and OpenAI's Responses API. A complete response of either
# API begins with one of `FIRST_EVENTS`.
ANSWER_EVENTS = ("message_", "content_block_", "response.")
FIRST_EVENTS = {"message_start", "response.created", "response.queued"}

# Fields that Google's SDK adds to each chunk, and that are not published: HTTP headers and the conversation so far.
NOT_FOR_READERS = {"sdk_http_response", "automatic_function_calling_history"}


def is_from_sdk(value: object) -> bool:
    return bool(_classes_from(value, WITH_RESPONSES + GOOGLE))


def response_of(source: object) -> object:
    """The HTTP response behind a stream or a raw response, if any."""
    names = ("http_response", "response", "_response") if _classes_from(source, WITH_RESPONSES) else ()
    return next((getattr(source, name) for name in names if hasattr(source, name)), None)


def failure_reported_by(error: Exception) -> ReplError | None:
    """If an SDK has raised what its provider has reported, the error that the plain response would have caused."""
    if not is_from_sdk(error):
        return None

    response = getattr(error, "response", error)
    # Google's SDK may use aiohttp, whose responses have `status` instead of httpx's `status_code`.
    status = getattr(response, "status_code", None) or getattr(response, "status", None)
    if isinstance(status, int) and not 200 <= status < 300:
        return refused_by_provider(status)

    event = getattr(error, "body", None) or getattr(error, "details", None)
    return source_failed(json.dumps(event, ensure_ascii=False, default=str)) if isinstance(event, dict) else None


class Events:
    """Converts an SDK's event objects back into the JSON events that the LLM provider has sent."""

    def __init__(self, source: object) -> None:
        self._answer = Answer()
        self._has_begun = False
        # Whether the source is a run of AG-UI. Its first value decides that.
        self._is_run: bool | None = None

        # All generators have the same type, so only a generator's frame shows which SDK it comes from.
        frame = getattr(source, "gi_frame", None) or getattr(source, "ag_frame", None)
        module = frame.f_globals.get("__name__", "") if frame else type(source).__module__
        self._is_google_stream = module.startswith(GOOGLE)

        is_text_stream = frame and frame.f_code.co_qualname.endswith("MessageStream.__stream_text__")
        self._anthropic_stream = frame.f_locals.get("self") if frame and is_text_stream else None

    def take(self, value: object) -> Iterator[object]:
        """Yields the pieces to publish for one value of the source. A value that isn't an SDK's event is unchanged."""
        if is_model(value):
            classes = _classes_from(value, WITH_RESPONSES)
            if any(EVENT_CLASS.search(each.__name__) for each in classes):
                yield from self._take_event(value, classes[0].__module__)
                return
            if _classes_from(value, GOOGLE):
                yield from self._take_chunk(value)
                return

        yield value
        self._follow_run(value)

    def check_whole(self) -> None:
        self._answer.check_whole()
        if not self._anthropic_stream:
            return

        # Anthropic's `text_stream` ends without an error even if it is truncated, so check for a stop reason.
        # The SDK raises an `AssertionError` if the stream was empty.
        with suppress(AssertionError):
            if not (reason := self._anthropic_stream.current_message_snapshot.stop_reason):
                raise source_failed(CUT)
            check_reasons(reason)

    def _follow_run(self, value: object) -> None:
        """Checks an application's own values only if they are AG-UI's, since that protocol requires its final event."""
        if self._is_run is None:
            self._is_run = _text_field(value, "type") == "RUN_STARTED"
        if self._is_run:
            # The value itself is already published, so the copy that `take` yields is dropped.
            # Pydantic's models of AG-UI name their fields in snake case.
            run_id = _text_field(value, "runId") or _text_field(value, "run_id")
            list(self._answer.take(None, compact({"type": _text_field(value, "type"), "runId": run_id})))

    def _take_chunk(self, model: Model) -> Iterator[object]:
        chunk = model.model_dump(mode="json", by_alias=True, exclude=NOT_FOR_READERS, warnings=False)

        # Check completeness only for Google's own stream. An application's generator may omit the last chunk.
        if not self._is_google_stream:
            yield chunk
            return
        for message in self._answer.take(None, compact(chunk)):
            yield json.loads(str(message.value))

    def _take_event(self, event: Model, module: str) -> Iterator[NewMessage]:
        name = getattr(event, "type", None)
        # The SDKs' `stream()` helpers wrap chunks, and add their own events and snapshots. None of that is published.
        if name == "chunk":
            event = getattr(event, "chunk", event)
            name = None

        is_provider_event = name is not None and name.startswith(ANSWER_EVENTS)
        is_helper_event = name is not None and not is_provider_event and ".lib.streaming." in module
        if (is_provider_event or is_helper_event) and not self._has_begun and name not in FIRST_EVENTS:
            raise source_failed(
                "the answer's first event is missing: yield all of `create(…, stream=True)`, or pipe it"
            )
        self._has_begun = True

        if not is_helper_event:
            members = event.model_dump(
                mode="json", by_alias=True, exclude_unset=True, exclude={"snapshot"}, warnings=False
            )
            yield from self._answer.take(name, compact(members))


def _text_field(value: object, name: str) -> str | None:
    field = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
    return field if isinstance(field, str) else None


def _classes_from(value: object, packages: tuple[str, ...]) -> list[type]:
    return [each for each in type(value).__mro__ if f"{each.__module__}.".startswith(packages)]
