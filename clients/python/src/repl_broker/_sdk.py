"""What is known of the SDKs of OpenAI and Anthropic. They are recognized by name, and never imported."""

import re
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import suppress
from typing import Any, Protocol, cast

from ._answer import CUT, Answer, refused_by_provider, source_failed
from ._errors import ReplError
from ._json import Model, compact, is_model
from ._messages import NewMessage

PACKAGES = {"openai", "anthropic"}

# Also with the parameters of a generic class.
EVENT_CLASS = re.compile(r"(Event|Chunk)\b")

# The named events of Anthropic's messages and OpenAI's responses, and those that they begin with.
ANSWER_EVENTS = ("message_", "content_block_", "response.")
FIRST_EVENTS = {"message_start", "response.created", "response.queued"}


class MessageStream(Protocol):
    response: Any
    current_message_snapshot: object


def is_of_sdk(value: object) -> bool:
    return bool(_sdk_classes(value))


def response_of(source: object) -> object:
    """The HTTP response behind a stream or a raw response, if any."""
    names = ("http_response", "response", "_response") if is_of_sdk(source) else ()
    return next((getattr(source, name) for name in names if hasattr(source, name)), None)


def stream_of_text(source: object) -> MessageStream | None:
    """The stream behind Anthropic's `text_stream`, if it is that."""
    if not getattr(source, "__qualname__", "").endswith("MessageStream.__stream_text__"):
        return None
    if (frame := getattr(source, "gi_frame", None) or getattr(source, "ag_frame", None)) is None:
        raise already_read()
    return cast(MessageStream | None, frame.f_locals.get("self"))


async def pieces_of_text(texts: AsyncIterator[object], stream: MessageStream) -> AsyncGenerator[object, None]:
    """`text_stream` ends quietly also if it was cut, or was read before."""
    if stream.response.is_closed or stream.response.is_stream_consumed:
        raise already_read()
    async for text in texts:
        yield text
    # The SDK asserts that the answer has begun.
    with suppress(AssertionError):
        if getattr(stream.current_message_snapshot, "stop_reason", None):
            return
    raise source_failed(CUT)


def for_readers(error: Exception) -> Exception:
    """An SDK's error quotes the body of a refusal."""
    status = getattr(error, "status_code", 200) if is_of_sdk(error) else 200
    return error if 200 <= status < 300 else refused_by_provider(status)


def already_read() -> ReplError:
    return source_failed("the stream was already read or closed: pipe a new result of `create(…, stream=True)`")


class Events:
    """Turns the events that an SDK has parsed back into those of its provider."""

    def __init__(self) -> None:
        self._answer = Answer()
        self._has_begun = False

    def take(self, value: object) -> Iterator[object]:
        """Yields the pieces for a value of an iterable. One of the application's is its own piece."""
        classes = _sdk_classes(value)
        if is_model(value) and any(EVENT_CLASS.search(each.__name__) for each in classes):
            yield from self._take_event(value, classes[0].__module__)
        else:
            yield value

    def check_whole(self) -> None:
        self._answer.check_whole()

    def _take_event(self, event: Model, module: str) -> Iterator[NewMessage]:
        name = getattr(event, "type", None)
        # The helpers named `stream` add events, and copies of the answer so far.
        if name == "chunk":
            event, name = getattr(event, "chunk", event), None
        is_of_answer = name is not None and name.startswith(ANSWER_EVENTS)
        is_added = name is not None and not is_of_answer and ".lib.streaming." in module
        if (is_of_answer or is_added) and not self._has_begun and name not in FIRST_EVENTS:
            raise source_failed(
                "the answer's first event is missing: yield all of `create(…, stream=True)`, or pipe it"
            )
        self._has_begun = True
        if not is_added:
            members = event.model_dump(
                mode="json", by_alias=True, exclude_unset=True, exclude={"snapshot"}, warnings=False
            )
            yield from self._answer.take(name, compact(members))


def _sdk_classes(value: object) -> list[type]:
    return [each for each in type(value).__mro__ if each.__module__.partition(".")[0] in PACKAGES]
