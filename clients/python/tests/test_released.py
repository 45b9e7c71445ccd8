"""All that the client exported in the released commit a622645. pytest holds the names, the parameters and the fields,
and mypy the types of parameters and results.

This file never changes: give the new parameter or field a default, or keep the old name as an alias.
"""

from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field, fields
from datetime import datetime
from inspect import Parameter, iscoroutinefunction, isfunction, signature
from typing import Any, Literal, Protocol, Self, TypeAlias, get_args, get_type_hints

import httpx
import pytest
import repl_broker as repl

Names: TypeAlias = str | Iterable[str]


class Client(Protocol):
    def publish(
        self,
        topic: str,
        value: object,
        *,
        key: str | None = ...,
        type: str | None = ...,
        headers: Mapping[str, str] | None = ...,
        end: bool = ...,
        patience: float = ...,
    ) -> repl.Acknowledgement: ...
    def publish_batch(
        self, topic: str, messages: Iterable[object], *, patience: float = ...
    ) -> list[repl.Acknowledgement]: ...
    def publish_all(
        self, messages: Iterable[tuple[str, object]], *, patience: float = ...
    ) -> list[repl.Acknowledgement]: ...
    def subscribe(
        self, *topics: Names, match: Names = ..., after: str | None = ..., tail: int | None = ...
    ) -> Generator[repl.Event, None, None]: ...
    def pipe(
        self, topic: str, source: httpx.Response | Iterable[object], *, patience: float = ...
    ) -> repl.PipeResult: ...
    def close(self) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *_: object) -> None: ...


class AsyncClient(Protocol):
    async def publish(
        self,
        topic: str,
        value: object,
        *,
        key: str | None = ...,
        type: str | None = ...,
        headers: Mapping[str, str] | None = ...,
        end: bool = ...,
        patience: float = ...,
    ) -> repl.Acknowledgement: ...
    async def publish_batch(
        self, topic: str, messages: Iterable[object], *, patience: float = ...
    ) -> list[repl.Acknowledgement]: ...
    async def publish_all(
        self, messages: Iterable[tuple[str, object]], *, patience: float = ...
    ) -> list[repl.Acknowledgement]: ...
    def subscribe(
        self, *topics: Names, match: Names = ..., after: str | None = ..., tail: int | None = ...
    ) -> AsyncGenerator[repl.Event, None]: ...
    async def pipe(
        self, topic: str, source: httpx.Response | AsyncIterable[object] | Iterable[object], *, patience: float = ...
    ) -> repl.PipeResult: ...
    async def aclose(self) -> None: ...
    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *_: object) -> None: ...


class Package(Protocol):
    def Client(
        self,
        url: Names,
        *,
        token: str | Callable[[], str] | None = ...,
        timeout: float = ...,
        keep_alive: float = ...,
        http: httpx.Client | None = ...,
    ) -> Client: ...
    def AsyncClient(
        self,
        url: Names,
        *,
        token: str | Callable[[], str | Awaitable[str]] | None = ...,
        timeout: float = ...,
        keep_alive: float = ...,
        http: httpx.AsyncClient | None = ...,
    ) -> AsyncClient: ...
    def sign_token(
        self,
        key: str | bytes,
        *,
        subject: str | int | None = ...,
        publish: Names = ...,
        subscribe: Names = ...,
        manage: Names = ...,
        presence: Names = ...,
        data: object = ...,
        service: bool = ...,
        admin: bool = ...,
        lift: bool = ...,
        expires_in: int = ...,
        token_id: str | None = ...,
        audience: str | None = ...,
        issuer: str | None = ...,
        key_id: str | None = ...,
        algorithm: Literal["HS256", "EdDSA", "ES256", "RS256"] = ...,
    ) -> str: ...


checked_by_mypy: Package = repl


@dataclass
class NewMessage:
    value: object
    _: KW_ONLY
    key: str | None = None
    type: str | None = None
    headers: Mapping[str, str] | None = None
    end: bool = False


@dataclass
class Acknowledgement:
    id: str
    seq: int
    repeated: bool


@dataclass
class PipeResult:
    stopped: bool


@dataclass(kw_only=True)
class Message:
    id: str
    topic: str
    seq: int
    value: Any
    type: str | None
    headers: Mapping[str, str]
    created_at: datetime
    end: bool


@dataclass(kw_only=True)
class Gap:
    id: str
    requested: str
    first_available: str
    reason: Literal["retention", "overrun", "recreated", "epoch"]
    topics: tuple[str, ...]


@dataclass(kw_only=True)
class Deleted:
    id: str
    topic: str


@dataclass(kw_only=True)
class Ended:
    id: str
    topic: str


@dataclass(kw_only=True)
class Ready:
    id: str


@dataclass
class ReplError(Exception):
    code: str
    detail: str
    status: int | None = None
    problem: Mapping[str, Any] = field(default_factory=dict)


class RefusedError(ReplError): ...


@dataclass
class UnavailableError(ReplError):
    retry_after: float = 0


EVENTS = [Message, Gap, Deleted, Ended, Ready]
VALUES = [NewMessage, Acknowledgement, PipeResult, *EVENTS]
ERRORS = [ReplError, RefusedError, UnavailableError]


def today(released: type) -> Any:
    return getattr(repl, released.__name__)


def methods(protocol: type) -> dict[str, Callable[..., object]]:
    """Without those that `Protocol` adds."""
    return {name: value for name, value in vars(protocol).items() if isfunction(value) and value.__module__ == __name__}


def check_takes_the_same_calls(released: Callable[..., object], current: Callable[..., object]) -> None:
    old, new = ([each for each in signature(f).parameters.values() if each.name != "self"] for f in (released, current))
    by_name = {each.name: each for each in new}
    for index, parameter in enumerate(old):
        now = by_name.pop(parameter.name)
        assert now.kind == parameter.kind, (current, now)
        assert now.kind == Parameter.KEYWORD_ONLY or new.index(now) == index, (current, now)
        assert now.default is not Parameter.empty or parameter.default is Parameter.empty, (current, now)
    assert [name for name, added in by_name.items() if added.default is Parameter.empty] == [], current
    assert iscoroutinefunction(current) == iscoroutinefunction(released), current


def test_every_released_name_is_exported() -> None:
    for name in ["Event", *methods(Package), *(each.__name__ for each in VALUES + ERRORS)]:
        assert name in repl.__all__
        assert hasattr(repl, name)


@pytest.mark.parametrize("released", [Package, Client, AsyncClient])
def test_functions_take_the_calls_that_were_released(released: type) -> None:
    for name, method in methods(released).items():
        check_takes_the_same_calls(method, getattr(repl if released is Package else today(released), name))


@pytest.mark.parametrize("released", VALUES + ERRORS)
def test_types_keep_their_fields_and_need_no_others(released: type) -> None:
    check_takes_the_same_calls(released, today(released))
    old, new = get_type_hints(released), get_type_hints(today(released))
    for each in fields(released):
        assert new[each.name] == old[each.name], each.name


@pytest.mark.parametrize("released", VALUES)
def test_values_with_equal_fields_are_one_member_of_a_set(released: type) -> None:
    arguments = {each.name: "" for each in fields(released)}
    assert len({today(released)(**arguments), today(released)(**arguments)}) == 1


def test_an_event_is_of_a_released_kind() -> None:
    assert set(get_args(repl.Event)) == {today(each) for each in EVENTS}


def test_errors_are_caught_by_the_same_clauses() -> None:
    for error in ERRORS:
        for clause in ERRORS:
            assert issubclass(today(error), today(clause)) == issubclass(error, clause), (error, clause)
    assert issubclass(repl.ReplError, Exception)
