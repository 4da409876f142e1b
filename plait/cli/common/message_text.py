"""Messages as text for people to read. Everything returned is safe to print on a terminal."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate

import msgspec

from plait.browsing.fields import Field, Fields, decode_fields
from plait.common.escaping import escape, escape_bytes
from plait.common.times import format_time
from plait.wire.batch import Record
from plait.wire.headers.dead_letters import shorten_error

CELL_CHARACTERS = 60
"""Keys, values and headers in a table are truncated to this length."""
SHOWN_BYTES_MAX = 1 << 20
"""Maximum bytes that `peek --full` and `trace` print of one key, body or header."""
JSON_DEPTH_MAX = 32
"""Deeper JSON is not formatted, because its indentation would dwarf it."""
_JSON_TOKENS = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|([\[{])|([\]}])')


def optional_time(time_ms: int | None) -> str | None:
    return None if time_ms is None else format_time(time_ms)


def describe_content(record: Record) -> list[str]:
    """Return the lines of a message's key, headers, properties and body."""
    fields = decode_fields(record).shown
    lines = [] if record.key is None else _labelled("key", _lines(record.key))
    for title, part in (("headers", fields.headers), ("properties", fields.properties)):
        if part:
            lines += [f"{title}:", *_indented(_field_lines(part))]
    if not fields.is_packed:
        lines += _labelled("body", ["null"] if record.value is None else _lines(_formatted(record.value)))
    return lines


def describe_value(label: str, value: bytes | None) -> list[str]:
    """Return the lines of a labelled text or JSON document, or none if there is no value."""
    return [] if value is None else _labelled(label, _lines(_formatted(value), max_bytes=None))


def describe_briefly(record: Record) -> list[str]:
    """Return the whole body, then the key and fields."""
    fields = decode_fields(record).shown
    key = [] if record.key is None else [Field("key", record.key)]
    details = _field_lines([*key, *fields.headers, *fields.properties], max_bytes=None)
    body = ["(no body)"]
    if record.value is not None and not fields.is_packed:
        formatted = _formatted(record.value)
        body = _lines(formatted, max_bytes=None)
        if formatted is record.value:  # nothing else shows where a text ends and the next message begins
            body[1:] = _indented(body[1:])
    return [*body, *(f"  | {line}" for line in details)]


def table_cells(record: Record) -> dict[str, str | None]:
    """Return a message's key, headers, value and error, each on one short line."""
    fields = decode_fields(record).shown
    has_body = record.value is not None and not fields.is_packed
    return {
        "key": None if record.key is None else _cell(record.key),
        "headers": _summary(fields.headers) if has_body else None,
        "value": _cell(record.value or b"") if has_body else _summary(fields.headers),
        "error": _error_summary(fields),
    }


def _field_text(field: Field, max_bytes: int | None = SHOWN_BYTES_MAX) -> list[str]:
    if field.time_ms is not None:
        return [format_time(field.time_ms)]
    return ["null"] if field.value is None else _lines(field.value, max_bytes)


def _field_lines(fields: Sequence[Field], max_bytes: int | None = SHOWN_BYTES_MAX) -> list[str]:
    lines = []
    for each in fields:
        label = f"{each.name} ({each.type})" if each.type else each.name
        lines += _labelled(escape(label), _field_text(each, max_bytes))
    return lines


def _labelled(label: str, lines: list[str]) -> list[str]:
    return [f"{label}: {lines[0]}"] if len(lines) == 1 else [f"{label}:", *_indented(lines)]


def _indented(lines: list[str]) -> list[str]:
    return [f"  {line}" for line in lines]


def _lines(data: bytes, max_bytes: int | None = SHOWN_BYTES_MAX) -> list[str]:
    """Text keeps its lines. Binary data is one line with escapes."""
    part = data[:max_bytes]
    text = part.decode(errors="backslashreplace")
    is_binary = b"\0" in part or len(text.encode()) > len(part) + 9  # truncation may split one character
    lines = [text] if is_binary else text.replace("\r\n", "\n").removesuffix("\n").split("\n")
    omitted = [f"[{len(data) - len(part):,} more bytes; peek --json prints all]"] if len(part) < len(data) else []
    return [escape(line if is_binary else line.expandtabs(4)) for line in lines] + omitted


def _formatted(data: bytes) -> bytes:
    """Indent a JSON object or array. Numbers and strings keep their exact text."""
    if len(data) <= SHOWN_BYTES_MAX and data.lstrip().startswith((b"{", b"[")):
        depths = accumulate(len(opens) - len(closes) for opens, closes in _JSON_TOKENS.findall(data))
        if max(depths) <= JSON_DEPTH_MAX:
            with suppress(msgspec.DecodeError):
                return msgspec.json.format(data, indent=2)
    return data


def _summary(fields: Sequence[Field]) -> str | None:
    pairs = (
        f"{each.name[:CELL_CHARACTERS]}={_field_text(each, 4 * CELL_CHARACTERS)[0]}"
        for each in fields[:CELL_CHARACTERS]
    )
    return _shortened(escape(" ".join(pairs))) or None


def _error_summary(fields: Fields) -> str | None:
    text = " ".join((fields.error or b"")[:SHOWN_BYTES_MAX].decode(errors="backslashreplace").split())
    return escape(shorten_error(text, 2 * CELL_CHARACTERS)) or None


def _cell(data: bytes) -> str:
    return _shortened(escape_bytes(data[: 4 * CELL_CHARACTERS + 4]))


def _shortened(line: str) -> str:
    return line if len(line) <= CELL_CHARACTERS else line[: CELL_CHARACTERS - 1] + "…"
