"""Builds the decoder or the encoder of a Kafka message, for one version, from the list of its fields (schema.py).

Every choice that depends on the version is made once, when the closures are built. Adjacent fixed-size fields
share one `struct` call.

A *flexible* version (KIP-482) has varint lengths, and ends each struct with optional *tagged* fields. A decoder
*in steps* is a generator that yields now and then, so that a large request does not block other clients.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from itertools import groupby
from typing import Any

from gateways.kafka.limits import ELEMENTS_MAX
from gateways.kafka.schema import STRUCT, Field
from plait.wire import Buffer
from replication.machine.interface import Steps
from replication.runtime.pacing import LONG_STEP_ITEMS

Decoder = Callable[[memoryview, int], Any]
"""Decodes the message that starts at a position. Raises Malformed."""
StepDecoder = Callable[[memoryview, int], Steps[Any]]
Encoder = Callable[[Mapping[str, Any], bytearray], list[Buffer]]
"""Encodes a message after the given prefix, which becomes the first buffer of the result."""

STRING_BYTES_MAX = 0x7FFF
_FORMATS = {
    "bool": "?",
    "int8": "b",
    "int16": "h",
    "uint16": "H",
    "int32": "i",
    "int64": "q",
    "float64": "d",
    "uuid": "16s",
}


class Malformed(Exception):
    """The bytes do not match the schema, or exceed a limit."""


class Struct:
    """A decoded struct. Its class has the defaults of all fields."""

    def __repr__(self) -> str:
        return repr(vars(self))


class EncodedArray:
    """Items that are already encoded. A response may have it in place of a list."""

    __slots__ = ("count", "parts")

    def __init__(self) -> None:
        self.count = 0
        self.parts: list[Any] = [bytearray()]
        """The first and the last buffer are bytearrays. Records stay in buffers of their own."""

    def append(self, item: Mapping[str, Any], encode: Encoder) -> None:
        self.count += 1
        # The encoder continues in the last buffer, and returns it with any further ones.
        self.parts += encode(item, self.parts.pop())

    def extend(self, other: EncodedArray) -> None:
        self.count += other.count
        other.write_to(self.parts)

    def write_to(self, parts: list[Any]) -> None:
        """Append the items to a list of buffers. Its last buffer is a bytearray, before and after."""
        first, *others = self.parts
        parts[-1] += first
        if others:
            parts += (*others, bytearray())  # a new last buffer, so that later writes do not change this array's


_READ_ERRORS = (IndexError, struct.error, UnicodeDecodeError)
_TRUNCATED = "the message is truncated"


def _malformed(error: Exception) -> Malformed:
    return Malformed("a string is not UTF-8" if isinstance(error, UnicodeDecodeError) else _TRUNCATED)


def compile_decoder(fields: list[Field], version: int, flexible: bool) -> Decoder:
    read = _Readers(version, flexible).struct(fields)

    def decode(data: memoryview, position: int) -> Any:
        try:
            message, position = read(data, position, _Budget())
        except _READ_ERRORS as error:
            raise _malformed(error) from None
        if position > len(data):
            raise Malformed(_TRUNCATED)
        return message

    return decode


def compile_step_decoder(fields: list[Field], version: int, flexible: bool) -> StepDecoder:
    """Like `compile_decoder`, for a large message. A step reads LONG_STEP_ITEMS array elements."""
    read = _Readers(version, flexible).struct_in_steps(fields)

    def decode(data: memoryview, position: int) -> Steps[Any]:
        try:
            message, position = yield from read(data, position, _Budget())
        except _READ_ERRORS as error:
            raise _malformed(error) from None
        if position > len(data):
            raise Malformed(_TRUNCATED)
        return message

    return decode


def compile_encoder(fields: list[Field], version: int, flexible: bool) -> Encoder:
    write = _Writers(version, flexible).struct(fields)

    def encode(message: Mapping[str, Any], prefix: bytearray) -> list[Buffer]:
        parts: list[Buffer] = [prefix]
        write(message, parts)
        return parts

    return encode


def read_varint(data: memoryview, position: int) -> tuple[int, int]:
    """Return an unsigned varint and the position after it."""
    value = 0
    for shift in range(0, 35, 7):
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise Malformed("a varint is longer than 5 bytes")


def _varint(value: int) -> bytes:
    if value < 0x80:
        return bytes((value,))
    return bytes((value & 0x7F | 0x80,)) + _varint(value >> 7)


def _is_fixed(field: Field) -> bool:
    return field.kind in _FORMATS and not field.array


def _layout(fields: list[Field]) -> struct.Struct:
    return struct.Struct(">" + "".join(_FORMATS[field.kind] for field in fields))


def _length_layout(field: Field, of_array: bool) -> struct.Struct:
    """Return the layout of a length in a version that is not flexible: int16 for a string, and otherwise int32."""
    return struct.Struct(">h" if field.kind == "string" and not of_array else ">i")


def _group_fields(fields: list[Field], version: int) -> tuple[list[list[Field]], dict[int, Field]]:
    """Return a version's positional fields, with adjacent fixed-size ones grouped, and its tagged fields."""
    present = [field for field in fields if version in field.versions]
    groups: list[list[Field]] = []
    for fixed, run in groupby((field for field in present if field.tag is None), _is_fixed):
        if fixed:
            groups.append(list(run))
        else:
            groups += [[field] for field in run]
    return groups, dict(sorted((field.tag, field) for field in present if field.tag is not None))


def _struct_class(fields: list[Field]) -> type[Struct]:
    """Create a class whose attributes are the fields' defaults, for the fields that a message lacks."""
    defaults = {field.name: field.default for field in fields}
    for field in fields:
        if field.kind == STRUCT and not (field.array or field.nullable):
            defaults[field.name] = _struct_class(field.fields)()
    return type("Struct", (Struct,), defaults)


class _Budget:
    """Limits the array elements and tagged fields in one message. The class attributes are the initial values."""

    left = ELEMENTS_MAX
    left_in_step = LONG_STEP_ITEMS  # until a decoder in steps yields

    def spend(self, count: int) -> None:
        self.left -= count
        if self.left < 0:
            raise Malformed(f"the message has more than {ELEMENTS_MAX} array elements")


_Read = Callable[[memoryview, int, _Budget], tuple[Any, int]]
"""Returns a value and the position after it. That may be past the end, which the next read detects."""
_ReadInSteps = Callable[[memoryview, int, _Budget], Steps[tuple[Any, int]]]


class _Readers:
    """Builds the functions that read each kind of field."""

    def __init__(self, version: int, flexible: bool) -> None:
        self._version = version
        self._flexible = flexible

    def struct(self, fields: list[Field], has_tags: bool = True) -> _Read:
        groups, tagged = _group_fields(fields, self._version)
        result_class = _struct_class(fields)
        flexible = self._flexible and has_tags
        # An entry is (names, unpack, size) for a group of fixed-size fields, and (name, reader, 0) for any other.
        # The two forms share one loop, which saves a call for each group.
        entries: list[tuple[Any, Any, int]] = []
        for group in groups:
            first = group[0]
            if _is_fixed(first):
                layout = _layout(group)
                entries.append(([field.name for field in group], layout.unpack_from, layout.size))
            else:
                entries.append((first.name, self._field(first), 0))
        tags = {tag: (field.name, self._field(field)) for tag, field in tagged.items()}

        def read(data: memoryview, position: int, budget: _Budget) -> tuple[Any, int]:
            result = result_class()
            values = result.__dict__
            for name_or_names, decode, fixed_bytes in entries:
                if fixed_bytes:
                    values.update(zip(name_or_names, decode(data, position)))  # noqa: B905 - `strict` is slower
                    position += fixed_bytes
                else:
                    values[name_or_names], position = decode(data, position, budget)
            if not flexible:
                return result, position
            if data[position] == 0:  # no tagged fields
                return result, position + 1
            # Each tagged field has a tag, a size and a value. Unknown tags are skipped.
            count, position = read_varint(data, position)
            budget.spend(count)
            for _ in range(count):
                tag, position = read_varint(data, position)
                size, position = read_varint(data, position)
                if tag in tags:
                    name, read_field = tags[tag]
                    values[name], end = read_field(data, position, budget)
                    if end > position + size:
                        raise Malformed(f"{name} is longer than its tag says")
                position += size
            return result, position

        return read

    def struct_in_steps(self, fields: list[Field]) -> _ReadInSteps:
        """Build a reader that yields only inside arrays.

        The struct is cut at its arrays. The fields between two arrays are read at once, as if they were a struct
        without tags. The last such piece also reads the tagged fields.
        """
        arrays = []  # for each array: (reader of the fields before it, its name, its reader)
        since_array: list[Field] = []  # the positional fields since the previous array
        for field in fields:
            if self._is_positional_array(field):
                read_preceding = self.struct(since_array, has_tags=False)
                arrays.append((read_preceding, field.name, self._array_in_steps(field)))
                since_array = []
            elif field.tag is None:
                since_array.append(field)
        read_rest = self.struct(since_array + [field for field in fields if field.tag is not None])
        result_class = _struct_class(fields)

        def read(data: memoryview, position: int, budget: _Budget) -> Steps[tuple[Any, int]]:
            result = result_class()
            values = vars(result)
            for read_before, name, read_array in arrays:
                before, position = read_before(data, position, budget)
                values.update(vars(before))
                values[name], position = yield from read_array(data, position, budget)
            rest, position = read_rest(data, position, budget)
            values.update(vars(rest))
            return result, position

        return read

    def _array_in_steps(self, field: Field) -> _ReadInSteps:
        read_length = self._length(field, of_array=True, nullable=self._version in field.nullable)
        read_item = self._value(field, nullable=False)
        is_nested = any(map(self._is_positional_array, field.fields))
        read_nested = self.struct_in_steps(field.fields) if is_nested else None

        def read(data: memoryview, position: int, budget: _Budget) -> Steps[tuple[Any, int]]:
            count, position = read_length(data, position)
            if count < 0:
                return None, position
            budget.spend(count)
            items = []
            for _ in range(count):
                if read_nested is None:
                    item, position = read_item(data, position, budget)
                else:
                    item, position = yield from read_nested(data, position, budget)
                items.append(item)
                budget.left_in_step -= 1
                if not budget.left_in_step:
                    budget.left_in_step = LONG_STEP_ITEMS
                    yield
            return items, position

        return read

    def _is_positional_array(self, field: Field) -> bool:
        return field.array and field.tag is None and self._version in field.versions

    def _field(self, field: Field) -> _Read:
        nullable = self._version in field.nullable  # `nullable` has the versions in which the field may be null
        return self._array(field, nullable) if field.array else self._value(field, nullable)

    def _array(self, field: Field, nullable: bool) -> _Read:
        read_length = self._length(field, of_array=True, nullable=nullable)
        read_item = self._value(field, nullable=False)

        def read(data: memoryview, position: int, budget: _Budget) -> tuple[Any, int]:
            count, position = read_length(data, position)
            if count < 0:
                return None, position
            budget.spend(count)
            items = []
            for _ in range(count):
                item, position = read_item(data, position, budget)
                items.append(item)
            return items, position

        return read

    def _value(self, field: Field, nullable: bool) -> _Read:
        if field.kind in _FORMATS:
            layout = _layout([field])
            return lambda data, position, _: (layout.unpack_from(data, position)[0], position + layout.size)
        if field.kind == STRUCT:
            read_struct = self.struct(field.fields)
            if not nullable:
                return read_struct

            def read_nullable(data: memoryview, position: int, budget: _Budget) -> tuple[Any, int]:
                if data[position] > 127:  # a negative int8 marks null
                    return None, position + 1
                return read_struct(data, position + 1, budget)

            return read_nullable
        read_length = self._length(field, of_array=False, nullable=nullable)
        kind = field.kind

        def read(data: memoryview, position: int, _: _Budget) -> tuple[Any, int]:
            size, position = read_length(data, position)
            if size < 0:
                return None, position
            view = data[position : position + size]
            if kind != "string":
                value = view if kind == "records" else view.tobytes()
                return value, position + size
            if size > STRING_BYTES_MAX:
                raise Malformed(f"{field.name} has {size} bytes, and the limit is {STRING_BYTES_MAX}")
            return str(view, "utf-8"), position + size

        return read

    def _length(
        self, field: Field, of_array: bool, nullable: bool
    ) -> Callable[[memoryview, int], tuple[int, int]]:
        """Return the reader of a length, which is negative for null. Flexible versions store length + 1."""
        layout = _length_layout(field, of_array)
        flexible = self._flexible

        def read(data: memoryview, position: int) -> tuple[int, int]:
            if not flexible:
                (length,) = layout.unpack_from(data, position)
                position += layout.size
            else:
                length = data[position]
                if length < 0x80:  # a varint of one byte, read without a call
                    position += 1
                else:
                    length, position = read_varint(data, position)
                length -= 1
            if length < 0 and not nullable:
                raise Malformed(f"{field.name} is null")
            return length, position

        return read


_Write = Callable[[Any, list[Any]], None]
"""Appends a value to the output, whose last buffer is always a bytearray."""


class _Writers:
    """Builds the functions that write each kind of field.

    None is encoded as empty in versions where the field cannot be null.
    """

    def __init__(self, version: int, flexible: bool) -> None:
        self._version = version
        self._flexible = flexible

    def struct(self, fields: list[Field]) -> _Write:
        groups, tagged = _group_fields(fields, self._version)
        known = frozenset(field.name for field in fields)
        flexible = self._flexible
        # An entry is (names, defaults, pack, True) for a group of fixed-size fields,
        # and (name, default, writer, False) for any other.
        entries: list[tuple[Any, Any, Any, bool]] = []
        for group in groups:
            first = group[0]
            if _is_fixed(first):
                names = [field.name for field in group]
                defaults = [field.default for field in group]
                entries.append((names, defaults, _layout(group).pack, True))
            else:
                entries.append((first.name, first.default, self._field(first), False))
        tags = [(tag, field, self._field(field)) for tag, field in tagged.items()]
        tagged_names = frozenset(field.name for field in tagged.values())

        def write(message: Any, parts: list[Any]) -> None:
            if not known.issuperset(message):
                raise KeyError(message.keys() - known)
            get = message.get
            for name_or_names, default_or_defaults, encode, fixed in entries:
                if fixed:
                    # Pack each field's value, or its default.
                    parts[-1] += encode(*map(get, name_or_names, default_or_defaults))
                else:
                    encode(get(name_or_names, default_or_defaults), parts)
            if tags and not tagged_names.isdisjoint(message):
                parts[-1] += _encode_tags(tags, message)
            elif flexible:
                parts[-1].append(0)  # no tagged fields

        return write

    def _field(self, field: Field) -> _Write:
        nullable = self._version in field.nullable
        if not field.array:
            return self._value(field, nullable)
        encode_length, encoded_none = self._length(field, of_array=True, nullable=nullable)
        write_item = self._value(field, nullable=False)

        def write(items: Any, parts: list[Any]) -> None:
            if items is None:
                parts[-1] += encoded_none
                return
            if items.__class__ is EncodedArray:
                parts[-1] += encode_length(items.count)
                items.write_to(parts)
                return
            parts[-1] += encode_length(len(items))
            for item in items:
                write_item(item, parts)

        return write

    def _value(self, field: Field, nullable: bool) -> _Write:
        if field.kind in _FORMATS:
            pack = _layout([field]).pack
            return lambda value, parts: parts[-1].extend(pack(value))
        if field.kind == STRUCT:
            return self.struct(field.fields) if field.array else self._single_struct(field, nullable)
        encode_length, encoded_none = self._length(field, of_array=False, nullable=nullable)
        kind = field.kind

        def write(value: Any, parts: list[Any]) -> None:
            if value is None:
                parts[-1] += encoded_none
            elif kind == "records":
                buffers = value if type(value) is list else [value]
                size = sum(map(len, buffers))
                parts[-1] += encode_length(size)
                if size:  # records are not copied: they become buffers of their own, followed by a new bytearray
                    parts += (*buffers, bytearray())
            else:
                data = value.encode() if kind == "string" else value
                parts[-1] += encode_length(len(data))
                parts[-1] += data

        return write

    def _single_struct(self, field: Field, nullable: bool) -> _Write:
        write_struct = self.struct(field.fields)

        def write(value: Any, parts: list[Any]) -> None:
            if nullable:  # an int8 comes first: -1 for null, 1 for a struct
                if value is None:
                    parts[-1].append(0xFF)
                    return
                parts[-1].append(1)
            write_struct(value or {}, parts)

        return write

    def _length(self, field: Field, of_array: bool, nullable: bool) -> tuple[Callable[[int], bytes], bytes]:
        """Return the function that encodes a length, and the encoding of None."""
        length = _compact_length if self._flexible else _length_layout(field, of_array).pack
        return length, length(-1 if nullable else 0)


_SHORT_VARINTS = [_varint(value) for value in range(0x80)]


def _compact_length(length: int) -> bytes:
    """Encode a length for a flexible version: the varint of length + 1, so that null (-1) becomes 0."""
    return _SHORT_VARINTS[length + 1] if length < 0x7F else _varint(length + 1)


def _encode_tags(tags: list[tuple[int, Field, _Write]], message: Mapping[str, Any]) -> bytes:
    """Encode the tagged fields that differ from their defaults: their count, then each tag, size and value."""
    encoded = []
    for tag, field, write in tags:
        value = message.get(field.name, field.default)
        if field.array and not field.nullable:
            is_set = bool(value)  # None and any empty sequence both mean the default, an empty array
        else:
            is_set = value != field.default
        if is_set:
            parts = [bytearray()]
            write(value, parts)
            encoded.append(b"".join([_varint(tag), _varint(sum(map(len, parts))), *parts]))
    return _varint(len(encoded)) + b"".join(encoded)
