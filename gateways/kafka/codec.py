"""Compiles a field table into a decoder or an encoder for one version, on first use.

The functions are straight-line Python, in which adjacent fixed-size fields share one `struct` call. Their source
comes only from the field tables.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count, groupby
from typing import Any

from gateways.kafka.limits import ELEMENTS_MAX
from gateways.kafka.schema import STRUCT, Field
from plait.wire import Buffer

Decoder = Callable[[memoryview, int], Any]
"""Decodes the message that starts at a position. Raises Malformed."""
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


def _write_varint(out: bytearray, value: int) -> None:
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)


def compile_decoder(fields: list[Field], version: int, flexible: bool) -> Decoder:
    source = _DecoderSource(version, flexible)
    with source.block("def run(d, p):"):
        source.line(f"budget = {ELEMENTS_MAX}")
        with source.block("try:"):
            result = source.struct(fields)
            source.line("if p > len(d): raise IndexError")
        source.line("except (IndexError, StructError): raise Malformed('the message is truncated') from None")
        source.line("except UnicodeDecodeError: raise Malformed('a string is not UTF-8') from None")
        source.line(f"return {result}")
    return source.build()


def compile_encoder(fields: list[Field], version: int, flexible: bool) -> Encoder:
    source = _EncoderSource(version, flexible)
    with source.block("def run(message, b):"):
        source.line("parts = [b]")
        source.struct(fields, "message")
        source.line("return parts")
    return source.build()


def _is_fixed(field: Field) -> bool:
    return field.kind in _FORMATS and not field.array


def _struct_class(fields: list[Field]) -> type[Struct]:
    defaults = {
        each.name: _struct_class(each.fields)()
        if each.kind == STRUCT and not (each.array or each.nullable)
        else each.default
        for each in fields
    }
    return type("Struct", (Struct,), defaults)


class _Source:
    """The text and the globals of one generated function."""

    def __init__(self, version: int, flexible: bool) -> None:
        self.version = version
        self.flexible = flexible
        self._lines: list[str] = []
        self._depth = 0
        self._numbers = count()
        self._globals: dict[str, Any] = {
            "Malformed": Malformed,
            "StructError": struct.error,
            "pack": struct.pack,
            "unpack_from": struct.unpack_from,
            "read_varint": read_varint,
            "write_varint": _write_varint,
        }

    def line(self, text: str) -> None:
        self._lines.append(" " * self._depth + text)

    @contextmanager
    def block(self, header: str) -> Iterator[None]:
        self.line(header)
        self._depth += 1
        yield
        self._depth -= 1

    def variable(self) -> str:
        return f"v{next(self._numbers)}"

    def constant(self, value: object) -> str:
        name = self.variable()
        self._globals[name] = value
        return name

    def split(self, fields: list[Field]) -> tuple[list[Field], list[Field]]:
        """Return this version's positional fields, and its tagged fields in tag order."""
        present = [each for each in fields if self.version in each.versions]
        tagged = sorted((each for each in present if each.tag is not None), key=lambda each: each.tag or 0)
        return [each for each in present if each.tag is None], tagged

    def build(self) -> Callable[..., Any]:
        exec(compile("\n".join(self._lines), "<kafka codec>", "exec"), self._globals)
        function: Callable[..., Any] = self._globals["run"]
        return function


class _DecoderSource(_Source):
    """Reads `d` at position `p`. A slice past the end is short, and the next read or the final check fails."""

    def struct(self, fields: list[Field]) -> str:
        """Decode a struct, and return the variable that holds it."""
        name = self.variable()
        self.line(f"{name} = {self.constant(_struct_class(fields))}()")
        positional, tagged = self.split(fields)
        for fixed, run in groupby(positional, _is_fixed):
            if fixed:
                self._fixed({f"{name}.{each.name}": each.kind for each in run})
            else:
                for each in run:
                    self._field(each, f"{name}.{each.name}")
        if self.flexible:
            self._tags(tagged, name)
        return name

    def _fixed(self, kinds: dict[str, str]) -> None:
        layout = struct.Struct(">" + "".join(_FORMATS[kind] for kind in kinds.values()))
        self.line(f"{', '.join(kinds)}, = {self.constant(layout.unpack_from)}(d, p); p += {layout.size}")

    def _varint(self) -> None:
        self.line("n = d[p]; p += 1")
        self.line("if n > 127: n, p = read_varint(d, p - 1)")

    def _spend(self) -> None:
        self.line("budget -= n")
        self.line(f"if budget < 0: raise Malformed('the message has more than {ELEMENTS_MAX} array elements')")

    def _tags(self, tagged: list[Field], name: str) -> None:
        self._varint()
        with self.block("if n:"):
            self._spend()
            with self.block("for _ in range(n):"):
                end = self.variable()
                self.line(f"tag, p = read_varint(d, p); n, p = read_varint(d, p); {end} = p + n")
                for index, each in enumerate(tagged):
                    with self.block(f"{'elif' if index else 'if'} tag == {each.tag}:"):
                        self._field(each, f"{name}.{each.name}")
                        self.line(f"if p > {end}: raise Malformed('{each.name} is longer than its tag says')")
                self.line(f"p = {end}")

    def _field(self, field: Field, target: str) -> None:
        nullable = self.version in field.nullable
        if field.array:
            with self._length(field, "int32", target, nullable):
                self._spend()
                self._elements(field, target)
        elif field.kind == STRUCT and nullable:
            self._fixed({"n": "int8"})
            self.line(f"if n < 0: {target} = None")
            with self.block("else:"):
                self._value(field, target, False)
        else:
            self._value(field, target, nullable)

    def _elements(self, field: Field, target: str) -> None:
        if field.kind in _FORMATS and field.kind != "uuid":
            code = _FORMATS[field.kind]
            self.line(
                f"{target} = list(unpack_from('>%d{code}' % n, d, p)); p += n * {struct.calcsize('>' + code)}"
            )
            return
        items, item = self.variable(), self.variable()
        self.line(f"{target} = {items} = []")
        with self.block("for _ in range(n):"):
            self._value(field, item, False)
            self.line(f"{items}.append({item})")

    def _value(self, field: Field, target: str, nullable: bool) -> None:
        if field.kind == STRUCT:
            self.line(f"{target} = {self.struct(field.fields)}")
        elif field.kind in _FORMATS:
            self._fixed({target: field.kind})
        elif field.kind == "string":
            with self._length(field, "int16", target, nullable):
                self.line(f"if n > {STRING_BYTES_MAX}: raise Malformed('{field.name} is too long')")
                self.line(f"{target} = str(d[p:p + n], 'utf-8'); p += n")
        else:
            with self._length(field, "int32", target, nullable):
                self.line(f"{target} = d[p:p + n]{'' if field.kind == 'records' else '.tobytes()'}; p += n")

    @contextmanager
    def _length(self, field: Field, kind: str, target: str, nullable: bool) -> Iterator[None]:
        """Read a length into `n`, and open the block for a value that is not null."""
        if self.flexible:
            self._varint()
            self.line("n -= 1")
        else:
            self._fixed({"n": kind})
        self.line("if n < 0: " + (f"{target} = None" if nullable else f"raise Malformed('{field.name} is null')"))
        with self.block("else:"):
            yield


class _EncoderSource(_Source):
    """Appends to `b`, the last of `parts`. None is encoded as empty in versions where the field cannot be null."""

    def struct(self, fields: list[Field], name: str) -> None:
        known = self.constant(frozenset(each.name for each in fields))
        self.line(f"if not {known}.issuperset({name}): raise KeyError({name}.keys() - {known})")

        def get(field: Field) -> str:
            return f"{name}.get({field.name!r}, {field.default!r})"

        positional, tagged = self.split(fields)
        for fixed, group in groupby(positional, _is_fixed):
            run = list(group)
            if fixed:
                self._fixed("".join(_FORMATS[each.kind] for each in run), ", ".join(map(get, run)))
            else:
                for each in run:
                    self._field(each, get(each))
        if not self.flexible:
            return
        if tagged:
            self.line(f"{(count_at := self.variable())} = len(b)")
        self.line("b.append(0)")
        for each in tagged:
            value, outer = self.variable(), self.variable()
            differs = value if each.array and not each.nullable else f"{value} != {each.default!r}"
            self.line(f"{value} = {get(each)}")
            with self.block(f"if {differs}:"):
                self.line(f"{outer} = b; b = bytearray()")
                self._field(each, value)
                self.line(f"write_varint({outer}, {each.tag}); write_varint({outer}, len(b))")
                self.line(f"{outer} += b; b = {outer}; b[{count_at}] += 1")

    def _fixed(self, codes: str, values: str) -> None:
        self.line(f"b += {self.constant(struct.Struct('>' + codes).pack)}({values})")

    def _length(self, code: str, length: str) -> None:
        if self.flexible:
            self.line(f"n = {length} + 1")
            self.line("b.append(n) if n < 128 else write_varint(b, n)")
        else:
            self._fixed(code, length)

    def _field(self, field: Field, expression: str) -> None:
        value = self.variable()
        self.line(f"{value} = {expression}")
        if self.version not in field.nullable:
            if not _is_fixed(field):
                empty = "{}" if field.kind == STRUCT or field.array else "''" if field.kind == "string" else "b''"
                self.line(f"if {value} is None: {value} = {empty}")
            self._present(field, value)
            return
        single_struct = field.kind == STRUCT and not field.array
        with self.block(f"if {value} is None:"):
            if single_struct:
                self.line("b.append(255)")
            else:
                self._length("h" if field.kind == "string" and not field.array else "i", "-1")
        with self.block("else:"):
            if single_struct:
                self.line("b.append(1)")
            self._present(field, value)

    def _present(self, field: Field, value: str) -> None:
        if field.array:
            self._length("i", f"len({value})")
            with self.block(f"for {(item := self.variable())} in {value}:"):
                self._value(field, item)
        else:
            self._value(field, value)

    def _value(self, field: Field, value: str) -> None:
        if field.kind == STRUCT:
            self.struct(field.fields, value)
        elif field.kind in _FORMATS:
            self._fixed(_FORMATS[field.kind], value)
        elif field.kind == "records":
            self.line(f"if type({value}) is not list: {value} = [{value}]")
            self.line(f"size = sum(map(len, {value}))")
            self._length("i", "size")
            self.line(f"if size: parts += {value}; b = bytearray(); parts.append(b)")
        else:
            if field.kind == "string":
                self.line(f"{value} = {value}.encode()")
            self._length("h" if field.kind == "string" else "i", f"len({value})")
            self.line(f"b += {value}")
