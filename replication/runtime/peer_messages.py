"""Declares the requests and responses that nodes exchange with `Peers.call` and `Peers.serve`.

On the wire, a message is a *head*, which is a list of plain values, and a payload of bytes. A subclass of
`Message` declares a head: its tag, if it has one, and then its fields in order. Its docstring describes the
payload and names the response. A request that names none is answered with an empty head.

    class Pause(Message):
        TAG = "pause"
        limit_ms: int

    Pause(limit_ms=50).to_head() == ["pause", 50]

Nodes of different releases talk to each other, so never reorder or remove a field. Requests to the leader of a
partition or coordinator are declared in node/rpc/ instead, which adds routing and retries.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any, ClassVar, Literal, Self, TypeVar, get_args, get_origin

from msgspec import Struct, structs

from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, resolved

Response = tuple[list[Any], Sequence[Buffer]]
"""The head and the payload that a request's handler returns."""


class Message(Struct):
    """The head of a request or response. A sender may leave out the fields that have a default."""

    TAG: ClassVar[str | int | None] = None
    """The first value of the head, on a channel that has several kinds of message."""
    IGNORES_EXTRA: ClassVar[bool] = False
    """Whether a receiver ignores values after the last field, so that a later release can add some."""

    def to_head(self) -> list[Any]:
        values = structs.astuple(self)
        return list(values) if self.TAG is None else [self.TAG, *values]

    def to_response(self, *payload: Buffer) -> Response:
        return self.to_head(), payload

    @classmethod
    def from_head(cls, head: list[Any]) -> Self:
        """Decode a head without checking its tag or types. Raises TypeError for a wrong number of values."""
        values = head if cls.TAG is None else head[1:]
        if cls.IGNORES_EXTRA:
            values = values[: len(cls.__struct_fields__)]
        return cls(*values)


M = TypeVar("M", bound=Message)


def parse(head: list[Any], *kinds: type[M]) -> M | None:
    """Decode a head as the first of `kinds` whose tag, length and field types it has. Return None if none fits.

    The items of a list or dictionary are not checked.
    """
    for kind in kinds:
        if kind.TAG is not None and head[:1] != [kind.TAG]:
            continue
        try:
            message = kind.from_head(head)
        except TypeError:
            continue
        if _has_declared_types(message):
            return message
    return None


def acknowledged() -> Promise[Response]:
    """Return the response to a request that has no result."""
    return resolved(([], ()))


class _FieldCheck(Struct, frozen=True):
    name: str
    required_type: Any = object
    allowed_values: tuple[object, ...] | None = None


def _has_declared_types(message: Message) -> bool:
    for check in _field_checks(type(message)):
        value = getattr(message, check.name)
        if not isinstance(value, check.required_type):
            return False
        if check.allowed_values is not None and value not in check.allowed_values:
            return False
    return True


@cache
def _field_checks(kind: type[Message]) -> list[_FieldCheck]:
    checks = []
    for field in structs.fields(kind):
        origin = get_origin(field.type)
        if origin is Literal:
            checks.append(_FieldCheck(field.name, allowed_values=get_args(field.type)))
        elif origin in (list, dict):
            checks.append(_FieldCheck(field.name, origin))
        else:
            checks.append(_FieldCheck(field.name, field.type))
    return checks
