"""Writes an application's values as JSON, and reads them."""

import json
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Protocol, TypeGuard, cast
from uuid import UUID

from ._messages import NewMessage

type Encoder = Callable[[Any], object] | type[json.JSONEncoder]
"""Converts an object that JSON doesn't support into one that it does, or raises `TypeError`."""

SAME_KEYS = "two keys of a dict would be the same in JSON, as 1 and '1' are: rename one"

ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


class Model(Protocol):
    """A pydantic model."""

    def model_dump(self, **options: object) -> dict[str, Any]: ...


class Codec:
    def __init__(self, encoder: Encoder | None) -> None:
        if isinstance(encoder, type) and issubclass(encoder, json.JSONEncoder):
            encoder = encoder().default
        self._encoder = cast(Callable[[Any], object] | None, encoder)

    def plain(self, value: object) -> object:
        """Copies a value using only JSON types. Unlike the `default` hook of `json.dumps`, this also converts keys."""
        match value:
            case None | str() | int() | float():
                return value
            case dict():
                return self._plain_dict(value)
            case list() | tuple():
                return [self.plain(item) for item in value]
            case NewMessage():
                raise TypeError("a NewMessage is not a value: pass it as `publish_batch(topic, [message])`")
            case _:
                substitute = self._substitute(value)
                if is_model(value):
                    _check_model(value, substitute)
                return self.plain(substitute)

    def _plain_dict(self, members: dict[object, object]) -> dict[str, object]:
        result: dict[str, object] = {}
        for key, member in members.items():
            name = self._name_of(key)
            if name in result:
                raise ValueError(SAME_KEYS)
            result[name] = self.plain(member)
        return result

    def _name_of(self, key: object) -> str:
        """The name that a key has in JSON. Only a key with an obvious text has one."""
        name = self.plain(key)
        if isinstance(name, str):
            return name
        if isinstance(name, int | float) and not isinstance(name, bool):
            return compact(name)
        raise TypeError(f"JSON has no keys of type {type(key).__name__}: use a str")

    def _substitute(self, value: object) -> object:
        if self._encoder:
            with suppress(TypeError):
                return self._encoder(value)

        match value:
            case UUID() | Decimal():
                return str(value)
            case date() | time():
                return value.isoformat()
            case timedelta():
                seconds = Decimal(abs(value) // timedelta.resolution) / 1_000_000
                return f"{'-' if value.days < 0 else ''}PT{seconds:f}S"
            case Enum():
                return value.value

        if is_dataclass(value) and not isinstance(value, type):
            return {field.name: getattr(value, field.name) for field in fields(value)}
        if is_model(value):
            return value.model_dump(mode="json", by_alias=True)
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable: give the client an `encoder`")


def is_model(value: object) -> TypeGuard[Model]:
    return hasattr(type(value), "model_dump")


def iterates_over_fields(value: object) -> bool:
    """Whether a value is a pydantic model that is iterable only because pydantic iterates over its fields."""
    return is_model(value) and getattr(type(value), "__iter__", iter).__module__.startswith("pydantic.")


def compact(plain: object) -> str:
    return ENCODER.encode(plain)


def parse(text: str) -> Any:  # noqa: ANN401 (as `json.loads`)
    # With an option, `json.loads` is slower: it builds a decoder for each call, and calls back for each integer.
    try:
        return json.loads(text)
    except ValueError:
        return json.loads(text, parse_int=_integer)


def _check_model(model: Model, converted: object) -> None:
    """Raises if pydantic has lost data in an untyped field, where it turns NaN into `None`, and merges equal keys."""
    try:
        original = model.model_dump(by_alias=True, warnings=False)
    except TypeError:
        # pydantic can dump a set of models only as JSON.
        return
    _check_conversion(original, converted)


def _check_conversion(original: object, converted: object) -> None:
    match original, converted:
        case float(number), None if not math.isfinite(number):
            raise ValueError(f"JSON has no {number}: use None or a str")
        case dict(members), dict(converted_members):
            by_name = {str(key): member for key, member in members.items()}
            if len(by_name) < len(members):
                raise ValueError(SAME_KEYS)
            for name in by_name.keys() & converted_members.keys():
                _check_conversion(by_name[name], converted_members[name])
        case list(items) | tuple(items), list(converted_items):
            for pair in zip(items, converted_items, strict=False):
                _check_conversion(*pair)


def _integer(digits: str) -> int | Decimal:
    """Falls back to `Decimal` beyond the 4,300 digits that `int` parses, so that no message blocks a subscription."""
    try:
        return int(digits)
    except ValueError:
        return Decimal(digits)
