"""`@request`, which declares a request of the native protocol: its number, name, flags and field checks.

A frame head is [number, correlation id, *fields], with the fields in the order of their declaration.
"""

from collections.abc import Callable
from dataclasses import MISSING, Field, dataclass, field, fields
from operator import attrgetter
from typing import Annotated, Any, ClassVar, TypeVar, dataclass_transform

from plait.wire.native.fields import CORRELATION, NAME, Check, Layout, boolean, layout, mapping

REQUESTS: dict[int, Layout[Any]] = {}
"""The schema of each request whose module has been imported, by number. `parser` imports them all."""
_DEFAULT_CHECKS: dict[Any, Check] = {str: NAME, bool: boolean, dict[str, Any]: mapping()}


@dataclass(slots=True)
class Request:
    KIND: ClassVar[int]
    READ_ONLY: ClassVar[bool]
    LONG_POLL: ClassVar[bool]
    HAS_PAYLOAD: ClassVar[bool]
    _OMIT_LAST_IF: ClassVar[Any]
    _VALUES: ClassVar["attrgetter[Any]"]
    correlation: Annotated[int, CORRELATION] = field(default=0, kw_only=True)
    """The connection assigns it when it sends the request, from 1 to 2**32-1. The response echoes it."""

    def head(self) -> list[Any]:
        """Return the list that is encoded in the frame."""
        head = list(self._VALUES(self))
        return head if head[-1] != self._OMIT_LAST_IF else head[:-1]


R = TypeVar("R", bound=Request)


@dataclass_transform(field_specifiers=(field,))
def request(
    number: int,
    name: str,
    *,
    read_only: bool = False,
    long_poll: bool = False,
    has_payload: bool = False,
    last_optional: bool = False,
) -> Callable[[type[R]], type[R]]:
    """Make a class a dataclass and register it. Numbers are never reused; a taken one raises ValueError.

    A field is `Annotated[type, check]`. Plain `str`, `bool` and `dict[str, Any]` have default checks. The module
    must not postpone the evaluation of annotations.

    - `name`: the request's name in errors and in the protocol reference.
    - `read_only`: a lost response does not leave the outcome unknown.
    - `long_poll`: the broker may delay the response, and END_POLL ends the wait.
    - `last_optional`: the last field is omitted when it has its default, so that a request can gain a field.
    """

    def declare(cls: type[R]) -> type[R]:
        if number in REQUESTS:
            raise ValueError(f"{name} cannot have request number {number}, which is {REQUESTS[number].word}")
        cls = dataclass(slots=True)(cls)
        declared = fields(cls)
        cls.KIND, cls.READ_ONLY, cls.LONG_POLL, cls.HAS_PAYLOAD = number, read_only, long_poll, has_payload
        cls._OMIT_LAST_IF = _default(declared[-1]) if last_optional else MISSING
        cls._VALUES = attrgetter("KIND", *(each.name for each in declared))
        REQUESTS[number] = layout(name, cls, *map(_check, declared), optional=int(last_optional))
        REQUESTS[number].build = lambda correlation, *values: cls(*values, correlation=correlation)
        return cls

    return declare


def _default(declared: Field[Any]) -> Any:
    return declared.default if declared.default_factory is MISSING else declared.default_factory()


def _check(declared: Field[Any]) -> Check:
    checks: tuple[Check, ...] = getattr(declared.type, "__metadata__", ())
    return checks[0] if checks else _DEFAULT_CHECKS[declared.type]
