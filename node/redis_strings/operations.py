"""Operations on Redis strings, and their outcomes. Their MessagePack form is stored in the log.

A *name* is a Redis key. A small value is *inline*: it is part of its command, and of the in-memory index. A large
one has a log entry of its own, and the index keeps only its digest, size and offset.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import TYPE_CHECKING, Literal

from msgspec import Struct, msgpack, structs

from cluster.model.redis_key_commands import Condition, Deadline

Action = Literal["get", "stat", "set", "delete", "expire", "add", "add_float"]

# mypy allows only the names that declare a level. At run time, any text is decoded, as in the released versions.
if TYPE_CHECKING:
    _Action = Action
    _Deadline = Deadline
    _Condition = Condition
else:
    _Action = _Deadline = _Condition = str

INLINE_BYTES_MAX = 64
"""A value up to this size, such as a counter or a lock's token, is kept in the index."""
COMPARED_BYTES_MAX = 256 * 1_024
"""A larger value has no digest, so the condition "equal" never holds for it."""
NAMES_MAX = 5_000
"""Maximum names in one operation, and in all operations of one request."""
PAGE_BYTES = 4 << 20
"""The size of values after which the remaining operations are left for another request."""
REPLY_BYTES_MAX = 64 << 20
"""Maximum size of the values that one operation returns."""
READS = frozenset({"get", "stat"})
GROWING = frozenset({"set", "add", "add_float"})
"""The actions that can create or enlarge a string. They are refused while the disks are full."""


class Value(Struct, array_like=True, gc=False):
    data: bytes
    """The value, or its digest if it is in the log."""
    deadline_ms: int | None = None
    size_bytes: int = 0
    """The size of a value that is not in `data`, or else 0."""
    offset: int = 0
    """Where such a value is in the log."""

    def __len__(self) -> int:
        return self.size_bytes or len(self.data)

    def __bool__(self) -> bool:
        """An empty string exists too, although its length is 0."""
        return True

    def equals(self, token: bytes) -> bool:
        if not self.size_bytes:
            return self.data == token
        if self.size_bytes != len(token) or self.size_bytes > COMPARED_BYTES_MAX:
            return False
        return self.data == _digest(token)


class Operation(Struct, array_like=True, gc=False):
    """One atomic step, whose `action` is one of these:

    - "get" returns the values, and "stat" only their sizes and deadlines.
    - "set" stores `values`, if all names meet the conditions.
    - "delete" and "expire" change each name that meets them.
    - "add" and "add_float" add the number in `token`, and return the sum.
    """

    action: _Action
    names: list[str]
    values: list[Value] = []
    deadline: _Deadline = "never"
    """How to set the expiry: "never", "keep", "at", "after" or "extend". The last three use `deadline_ms`."""
    deadline_ms: int = 0
    conditions: list[_Condition] = []
    """Any of "absent", "present", "equal", "persistent", "volatile", "later" and "earlier".

    The last four are about the expiry, like NX, XX, GT and LT of EXPIRE.
    """
    token: bytes = b""
    """The value to compare with for "equal", or the number to add."""
    wants_previous: bool = False

    def part(self, start: int, stop: int) -> Operation:
        return structs.replace(self, names=self.names[start:stop], values=self.values[start:stop])


class Outcome(Struct, array_like=True, gc=False):
    matched: int
    """How many names were found by a read, or changed by a write."""
    values: list[Value | None] = []
    refusal: str = ""
    """Why nothing was done: "not_integer", "overflow", "not_float", "not_finite" or "too_large"."""


class Outcomes(Struct, array_like=True, gc=False):
    """The outcomes of a request's operations, in order. If there are fewer, the remaining ones have not run."""

    now_ms: int
    items: list[Outcome]


class Command(Struct, array_like=True, gc=False):
    """A log entry. Each value that is not inline has an entry of its own, just before it."""

    request: tuple[int, int] | None
    """The request's id: (the sending node's process, its request number).

    A retry gets the outcomes of the first attempt. The leader's own commands have None.
    """
    operations: list[Operation] = []
    is_import: bool = False
    """Whether the values are being moved from the cluster's metadata, where older releases stored strings.

    Such a command is ignored once a client has written here.
    """
    expired_buckets: list[int] = []
    """The hash buckets of the index from which to remove the expired strings."""
    rewind_to_ms: int = 0
    """The time to which the log time goes back after a clock error, or 0."""


def encode_command(command: Command) -> list[bytes]:
    """Return the encoded command, followed by the values that it refers to."""
    large: list[bytes] = []

    def reference(value: Value) -> Value:
        """Return a small value as it is. Add a large one to `large`, and return its digest and size instead."""
        size_bytes = len(value.data)
        if size_bytes <= INLINE_BYTES_MAX:
            return value
        large.append(value.data)
        return Value(_digest(value.data) if size_bytes <= COMPARED_BYTES_MAX else b"", None, size_bytes)

    operations = [
        structs.replace(operation, values=list(map(reference, operation.values)))
        if operation.values
        else operation
        for operation in command.operations
    ]
    return [msgpack.encode(structs.replace(command, operations=operations)), *large]


def first_page(operations: Sequence[Operation]) -> list[Operation]:
    """Return as many operations as one request takes, and at least one."""
    names = 0
    size_bytes = 0
    for count, operation in enumerate(operations):
        names += len(operation.names)
        size_bytes += len(operation.token) + sum(map(len, operation.values))
        if count and (names > NAMES_MAX or size_bytes > PAGE_BYTES):  # the first one is always taken
            return list(operations[:count])
    return list(operations)


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=12).digest()


def set_operation(name: str, value: bytes, deadline_ms: int | None) -> Operation:
    return Operation("set", [name], [Value(value)], "never" if deadline_ms is None else "at", deadline_ms or 0)
