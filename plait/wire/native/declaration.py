"""`@request`, which declares a request of the native protocol: its number, name, flags and field checks.

A frame head is [number, correlation id, *fields], with the fields in the order of their declaration.
"""

from collections.abc import Callable
from inspect import get_annotations
from operator import attrgetter
from typing import Annotated, Any, ClassVar, TypeVar

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from plait.wire.native.fields import CORRELATION, NAME, Check, Layout, boolean, mapping

REQUESTS: dict[int, Layout[Any]] = {}
"""The schema of each request whose module has been imported, by number. `parser` imports them all."""
_DEFAULT_CHECKS: dict[Any, Check] = {str: NAME, bool: boolean, dict[str, Any]: mapping()}


class Request(Struct, kw_only=True):
    KIND: ClassVar[int]
    READ_ONLY: ClassVar[bool]
    LONG_POLL: ClassVar[bool]
    HAS_PAYLOAD: ClassVar[bool]
    _OMIT_LAST_IF: ClassVar[Any]
    _SECRET: ClassVar[str]
    _VALUES: ClassVar[Any]
    correlation: Annotated[int, CORRELATION] = 0
    """The connection assigns it when it sends the request, from 1 to 2**32-1. The response echoes it."""

    def __repr__(self) -> str:
        shown = (f"{name}={getattr(self, name)!r}" for name in self.__struct_fields__ if name != self._SECRET)
        return f"{type(self).__name__}({', '.join(shown)})"

    def head(self) -> list[Any]:
        """Return the list that is encoded in the frame."""
        head = list(self._VALUES(self))
        return head if head[-1] != self._OMIT_LAST_IF else head[:-1]


R = TypeVar("R", bound=Request)


def request(
    number: int,
    name: str,
    *,
    read_only: bool = False,
    long_poll: bool = False,
    has_payload: bool = False,
    last_optional: bool = False,
    secret: str = "",
) -> Callable[[type[R]], type[R]]:
    """Register a request's class. Numbers are never reused; a taken one raises ValueError.

    A field is `Annotated[type, check]`. Plain `str`, `bool` and `dict[str, Any]` have default checks. The module
    must not postpone the evaluation of annotations.

    - `name`: the request's name in errors and in the protocol reference.
    - `read_only`: a lost response does not leave the outcome unknown.
    - `long_poll`: the broker may delay the response, and END_POLL ends the wait.
    - `last_optional`: the last field is omitted when it has its default, so that a request can gain a field.
    - `secret`: the name of a field that `repr` leaves out.
    """

    def declare(cls: type[R]) -> type[R]:
        if number in REQUESTS:
            raise ValueError(f"{name} cannot have request number {number}, which is {REQUESTS[number].word}")
        names = ["correlation", *(each for each in cls.__struct_fields__ if each != "correlation")]
        cls.KIND, cls.READ_ONLY, cls.LONG_POLL, cls.HAS_PAYLOAD = number, read_only, long_poll, has_payload
        cls._OMIT_LAST_IF = _last_default(cls) if last_optional else NODEFAULT
        cls._SECRET = secret
        cls._VALUES = attrgetter("KIND", *names)
        types = {field: kind for base in reversed(cls.__mro__) for field, kind in get_annotations(base).items()}
        checks = tuple((field, _check(types[field])) for field in names)
        REQUESTS[number] = Layout(name, cls, checks, optional=int(last_optional))
        REQUESTS[number].build = lambda correlation, *values: cls(*values, correlation=correlation)
        return cls

    return declare


def _last_default(cls: type[Request]) -> Any:
    last = fields(cls)[-2]  # `correlation` follows it
    return last.default if last.default_factory is NODEFAULT else last.default_factory()


def _check(kind: Any) -> Check:
    checks: tuple[Check, ...] = getattr(kind, "__metadata__", ())
    return checks[0] if checks else _DEFAULT_CHECKS[kind]
