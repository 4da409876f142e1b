"""Validators for the fields of native protocol messages. Each returns the value or raises ValueError."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Generic, TypeVar

from plait.wire.errors import BadRequest

T = TypeVar("T")
Check = Callable[[Any], Any]

U8_MAX = (1 << 8) - 1
I31_MAX = (1 << 31) - 1
U32_MAX = (1 << 32) - 1
I63_MAX = (1 << 63) - 1

TEXT_CHARACTERS_MAX = 1000
"""Maximum length of a string field. Names have stricter limits, which are checked later."""
SETTINGS_MAX = 100
"""Maximum entries in a map field of a request."""


def integer(low: int, high: int) -> Check:
    """Build a validator for an integer in an inclusive range. Booleans are rejected."""

    def check(value: Any) -> Any:
        if type(value) is not int or not low <= value <= high:
            raise ValueError(f"must be a whole number from {low} to {high}")
        return value

    return check


def text(max_characters: int = TEXT_CHARACTERS_MAX) -> Check:
    """Build a validator for a string, which may be empty."""

    def check(value: Any) -> Any:
        if type(value) is not str or len(value) > max_characters:
            raise ValueError(f"must be text of at most {max_characters} characters")
        return value

    return check


def boolean(value: Any) -> Any:
    if type(value) is not bool:
        raise ValueError("must be true or false")
    return value


def choice(*choices: str) -> Check:
    """Build a validator that accepts only the given strings."""

    def check(value: Any) -> Any:
        if type(value) is not str or value not in choices:
            raise ValueError(f"must be one of {', '.join(repr(word) for word in choices)}")
        return value

    return check


def locate_target(value: Any) -> Any:
    """Validate the target of LOCATE: "start", "end", a Unix time in milliseconds or a pending start."""
    if value in ("start", "end") or (type(value) is int and abs(value) <= I63_MAX):
        return value
    raise ValueError("must be 'start', 'end' or a time in milliseconds since 1970")


def mapping(max_entries: int = SETTINGS_MAX) -> Check:
    """Build a validator for a map with string keys. The values are not checked."""

    def check(value: Any) -> Any:
        if type(value) is not dict or len(value) > max_entries or not all(type(key) is str for key in value):
            raise ValueError(f"must be a map with text keys and at most {max_entries} entries")
        return value

    return check


def maps(value: Any) -> Any:
    """Validate a list of maps with string keys."""
    if type(value) is not list:
        raise ValueError("must be a list of maps")
    check = mapping(I31_MAX)
    return [check(item) for item in value]


def texts(max_items: int) -> Check:
    """Build a validator for a list of strings."""
    check_text = text()

    def check(value: Any) -> Any:
        if type(value) is not list or len(value) > max_items:
            raise ValueError(f"must be a list of at most {max_items} strings")
        return [check_text(item) for item in value]

    return check


def partitions_by_topic(value: Any) -> Any:
    """Validate a map from topic names to lists of distinct partition numbers."""
    if type(value) is not dict or not all(type(name) is str for name in value):
        raise ValueError("must be a map with text keys")
    for numbers in value.values():
        if type(numbers) is not list or not all(type(n) is int and 0 <= n <= I31_MAX for n in numbers):
            raise ValueError(f"has a value that is not a list of whole numbers from 0 to {I31_MAX}")
        if len(set(numbers)) < len(numbers):  # each duplicate would cause another request
            raise ValueError("has a partition twice")
    return value


def tuples(names: str, max_items: int, low: int = 0) -> Check:
    """Build a validator that converts rows of integers (`low` to 2**63-1) to tuples. `names` lists the columns."""
    width = len(names.split())

    def check(value: Any) -> Any:
        if type(value) is not list or len(value) > max_items:
            raise ValueError(f"must be a list of at most {max_items} items [{names}]")
        if not _are_numbers(value, width, low):
            raise ValueError(f"has an item that is not [{names}], whole numbers from {low} to {I63_MAX}")
        return list(map(tuple, value))

    return check


def _are_numbers(items: list[Any], width: int, low: int) -> bool:
    """Check rows of integers in bulk, because one request can contain thousands."""
    if not items:
        return True
    if len(items) == 1 and type(row := items[0]) is list:
        return len([each for each in row if type(each) is int and low <= each <= I63_MAX]) == len(row) == width
    if set(map(type, items)) != {list} or set(map(len, items)) != {width}:
        return False
    numbers = list(chain.from_iterable(items))
    return set(map(type, numbers)) == {int} and min(numbers) >= low and max(numbers) <= I63_MAX


def positions(max_items: int) -> Check:
    """Build a validator for (partition, offset) rows, in which a negative offset is a pending start."""
    check_tuples = tuples("partition offset", max_items, -I63_MAX)

    def check(value: Any) -> Any:
        items = check_tuples(value)
        if items and min(items)[0] < 0:
            raise ValueError("has a negative partition")
        return items

    return check


def ranges(names: str, max_items: int) -> Check:
    """Build a validator for rows of integers that end in (first, last), where first must not exceed last."""
    check_tuples = tuples(names, max_items)

    def check(value: Any) -> Any:
        items = check_tuples(value)
        for item in items:
            if item[-2] > item[-1]:
                raise ValueError(f"has an item [{names}] whose first is greater than its last")
        return items

    return check


class Layout(Generic[T]):
    """The schema that converts a message's field list to a struct."""

    def __init__(self, word: str, kind: type[T], checks: tuple[tuple[str, Check], ...], optional: int = 0) -> None:
        self.word = word
        """The message's name in errors."""
        self.kind = kind
        self.build: Callable[..., T] = kind
        """Takes the fields in the order of `checks`."""
        self.checks = checks
        self.optional = optional
        """Number of trailing fields that may be omitted, because later versions added them with defaults."""

    def read(self, values: Sequence[Any]) -> T:
        """Validate the values and build the struct. Raises BadRequest naming the invalid field."""
        if not len(self.checks) - self.optional <= len(values) <= len(self.checks):
            names = ", ".join(name for name, _ in self.checks)
            raise BadRequest(
                f"{self.word} has {len(self.checks)} fields ({names}), not {len(values)}; nothing was done"
            )
        checked = []
        for index, value in enumerate(values):
            name, check = self.checks[index]
            try:
                checked.append(check(value))
            except ValueError as error:
                raise BadRequest(f"{self.word}: {name} {error}; nothing was done", field=name) from None
        return self.build(*checked)


def layout(word: str, kind: type[T], *checks: Check, optional: int = 0) -> Layout[T]:
    """Build a Layout by pairing a struct's fields with validators, in order."""
    names = kind.__struct_fields__  # type: ignore[attr-defined]  # kind is a struct
    return Layout(word, kind, tuple(zip(names, checks, strict=True)), optional)


NAME = text()
CORRELATION = integer(1, U32_MAX)
U31 = integer(0, I31_MAX)
"""Validator for partitions, epochs and durations."""
U63 = integer(0, I63_MAX)
"""Validator for offsets, ids and generations."""
