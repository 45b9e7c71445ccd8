"""Writes an application's values as JSON, and reads them."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Protocol, TypeAlias, TypeGuard, cast
from uuid import UUID

Encoder: TypeAlias = Callable[[Any], object] | type[json.JSONEncoder]
"""Converts an object that JSON doesn't support into one that it does, or raises `TypeError`."""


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
                return {self.plain(key): self.plain(member) for key, member in value.items()}
            case list() | tuple():
                return [self.plain(item) for item in value]
            case _:
                return self.plain(self._substitute(value))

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
    return json.dumps(plain, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def parse(text: str) -> Any:  # noqa: ANN401 (as `json.loads`)
    return json.loads(text, parse_int=_integer)


def _integer(digits: str) -> int | Decimal:
    """Falls back to `Decimal` beyond the 4,300 digits that `int` parses, so that no message blocks a subscription."""
    try:
        return int(digits)
    except ValueError:
        return Decimal(digits)
