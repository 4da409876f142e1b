"""The line and NDJSON message formats that `publish --from` reads and `consume` prints.

    {"value": "text" or any JSON, or "value_base64": "...", "key": ..., "headers": {...}, "timestamp_ms": ...}

The output of `consume --json` is valid input for `publish --ndjson`. An exported queue (export_file.py) has the
same lines.
"""

from __future__ import annotations

import base64
import codecs
import os
import re
import sys
from typing import Any

import msgspec
import trio

from plait import Leased, Message, PeekedMessage, Received
from plait.common.escaping import escape_json
from plait.common.exit_codes import print_error
from plait.config.paths import expand_home
from plait.wire.batch.builder import check_timestamp

STANDARD_STREAM = "-"
READ_BYTES = 1 << 18
LINE_BYTES_MAX = 64 << 20
"""Maximum line length, equal to the highest possible `max_record_bytes`."""
UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
"""Lines are published as bytes, and may be binary. So the input is not decoded, and UTF-16 is refused."""
MESSAGE_FIELDS = frozenset({"value", "value_base64", "key", "key_base64", "headers", "timestamp_ms"})
BROKER_FIELDS = frozenset({"partition", "offset", "deliveries"})
"""Printed by `consume --json` and ignored without a warning, because the broker assigns them."""


class LineInvalid(Exception):
    """An input line cannot be read or parsed. The message gives the line number and the cause."""


def _warn_if_misread(start: bytes) -> None:
    """Warn if the input seems to be text in another format. It is not refused, because lines may be binary."""
    if start.startswith(UTF16_MARKS):  # refused with its own error
        return
    if b"\0" in start:
        print_error("warning: the input has NUL bytes, which are published too; if it is UTF-16, save it as UTF-8")
    elif b"\n" not in start and b"\r" in start[:-1]:
        print_error("warning: a CR alone does not end a line; for one message per line, save the input with LF")


def open_input(path: str) -> int:
    """Return the descriptor of a file or of standard input. Raises ValueError or OSError."""
    if path == STANDARD_STREAM:
        if sys.stdin is None:
            raise ValueError("standard input is closed; pass a file instead of -")
        return sys.stdin.fileno()
    return os.open(expand_home(path), os.O_RDONLY | getattr(os, "O_BINARY", 0))  # Windows defaults to text mode


class LineReader:
    """Reads lines from a file or pipe without blocking the event loop."""

    def __init__(self, descriptor: int, line_bytes_max: int | None = None) -> None:
        self._descriptor = descriptor
        self._line_bytes_max = line_bytes_max or LINE_BYTES_MAX
        self._partial = bytearray()
        self._number = 1  # line number of `_partial`

    async def next(self) -> list[bytes] | None:
        """Return the next complete lines without line endings, or None at end of input. Raises LineInvalid."""
        while data := await self._read():
            if self._number == 1 and not self._partial:
                _warn_if_misread(data)
            first, *others = data.split(b"\n")
            self._partial += first
            if len(self._partial) > self._line_bytes_max:
                raise LineInvalid(f"line {self._number} is longer than {self._line_bytes_max:,} bytes: split it")
            if others:
                lines = [self._line(), *others[:-1]]
                self._partial = bytearray(others[-1])
                self._number += len(lines)
                return [line.removesuffix(b"\r") for line in lines]
        last, self._partial = self._line(), bytearray()
        return [last] if last else None

    def _line(self) -> bytes:
        """Return `_partial`, without the byte order mark of a file."""
        if self._number > 1:
            return bytes(self._partial)
        if self._partial.startswith(UTF16_MARKS):
            raise LineInvalid("line 1 begins with the byte order mark of UTF-16: save the file as UTF-8")
        return bytes(self._partial.removeprefix(codecs.BOM_UTF8))

    async def _read(self) -> bytes:
        try:
            return await trio.to_thread.run_sync(os.read, self._descriptor, READ_BYTES, abandon_on_cancel=True)
        except OSError as error:
            raise LineInvalid(f"line {self._number} cannot be read: {error.strerror}") from None


class _Name:
    """A JSON object key compared by identity, so that decoding into a dict keeps duplicate keys."""

    __slots__ = ("text",)

    def __init__(self, _: type, text: str) -> None:
        self.text = text


_OBJECT = msgspec.json.Decoder(dict[_Name, msgspec.Raw], dec_hook=_Name)
_NULL = b"null"
_ESCAPES = re.compile(
    rb"\\(?:ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|(?P<unpaired>ud[89a-f][0-9a-f]{2})|.)", re.IGNORECASE
)


def parse_line(line: bytes, number: int) -> Message:
    """Parse an NDJSON line into a message. Raises LineInvalid."""
    message, _ = parse_with_partition(line, number, "leave out --ndjson to publish whole lines")
    return message


def parse_with_partition(line: bytes, number: int, alternative: str) -> tuple[Message, int | None]:
    """Return a line's message, and the partition that it was read from, if the line names one.

    `alternative` is the command's advice for a line that is JSON, but no message. Raises LineInvalid.
    """
    partition = None
    try:
        line.decode()  # msgspec does not check the strings inside a Raw
        fields: dict[str, bytes] = {}
        for name, raw in _members(line.removeprefix(codecs.BOM_UTF8), "the line"):
            if name in fields:
                raise ValueError(f"{name} appears twice: remove one")
            if name in MESSAGE_FIELDS:
                fields[name] = raw
            elif name == "partition" and raw.isdigit():
                partition = int(raw)
            elif name == "export":
                raise ValueError("it begins an exported queue: load the file with `plait queue import`")
            elif name not in BROKER_FIELDS:
                raise ValueError(f"unknown field {name!r:.80}: move it into value or headers, or {alternative}")
        if "value" not in fields and "value_base64" not in fields:
            raise ValueError(f'write {{"value": ...}}, or {alternative}')
        return _message(fields), partition
    except UnicodeDecodeError as error:
        problem = f"not UTF-8 (byte {error.start}): convert the file, or use value_base64"
    except RecursionError:
        problem = "nested too deeply: pass the value as a string"
    except msgspec.DecodeError as error:
        problem = _json_problem(line, error)
    except ValueError as error:
        problem = f"not a valid message: {error}"
    raise LineInvalid(f"line {number} is {problem}")


def _json_problem(line: bytes, error: msgspec.DecodeError) -> str:
    for escape in _ESCAPES.finditer(line):
        if escape["unpaired"]:  # msgspec reports this as truncated input
            return f"not valid Unicode: {escape[0].decode()} is an unpaired surrogate; remove it, or use base64"
    return f"not JSON: {error}"


def to_json_line(message: Received) -> bytes:
    """Encode a message as one NDJSON line, without the newline."""
    return escape_json(msgspec.json.encode(to_json_fields(message)))


def to_json_fields(message: Received) -> dict[str, Any]:
    found: dict[str, Any] = {
        "partition": message.partition,
        "offset": message.offset,
        "timestamp_ms": message.timestamp_ms,
    }
    if message.key is not None:
        found |= _text("key", message.key)
    found |= _text("value", message.value) if message.has_value else {"value": None}
    if headers := message.header_items:  # not as a dict, because a name may repeat
        members = (msgspec.json.encode({name: _header(value)})[1:-1] for name, value in headers)
        found["headers"] = msgspec.Raw(b"{%b}" % b",".join(members))
    if isinstance(message, Leased | PeekedMessage):
        found["deliveries"] = message.deliveries
    return found


def _members(raw: bytes, label: str) -> list[tuple[str, bytes]]:
    """Split a JSON object into names and raw values. Decoding the values would round numbers."""
    try:
        return [(name.text, bytes(value)) for name, value in _OBJECT.decode(raw).items()]
    except msgspec.ValidationError:
        raise ValueError(f"{label} must be a JSON object") from None


def _message(fields: dict[str, bytes]) -> Message:
    key, value = _field(fields, "key"), _field(fields, "value")
    if value is None and key is None:
        value = b""
    headers = []
    if (raw := fields.get("headers", _NULL)) != _NULL:
        headers = [(name, _header_value(name, content)) for name, content in _members(raw, "headers")]
    timestamp_ms = None
    if (raw := fields.get("timestamp_ms", _NULL)) != _NULL:
        if not raw.removeprefix(b"-").isdigit():
            raise ValueError(f"timestamp_ms must be a whole number, got {raw.decode():.40}")
        check_timestamp(timestamp_ms := int(raw))
    return Message(value, key=key, headers=headers, timestamp_ms=timestamp_ms)


def _field(fields: dict[str, bytes], name: str) -> bytes | None:
    plain, encoded = fields.get(name, _NULL), fields.get(f"{name}_base64", _NULL)
    if encoded == _NULL:
        return _content(plain)
    if plain != _NULL:
        raise ValueError(f"it has both {name} and {name}_base64: remove one")
    return _from_base64(encoded, f"{name}_base64")


def _header_value(name: str, raw: bytes) -> bytes | None:
    if raw.startswith(b"{"):
        match _members(raw, name):
            case [("base64", encoded)]:
                return _from_base64(encoded, f"header {name!r:.60}")
    return _content(raw)


def _content(raw: bytes) -> bytes | None:
    """Return the text of a JSON string, None for null, and any other value as minified JSON."""
    if raw.startswith(b'"'):
        return msgspec.json.decode(raw, type=str).encode()
    return None if raw == _NULL else msgspec.json.format(raw, indent=-1)


def _from_base64(raw: bytes, label: str) -> bytes:
    try:
        return base64.b64decode(msgspec.json.decode(raw, type=str), validate=True)
    except (ValueError, msgspec.ValidationError):
        raise ValueError(f"{label} must be a base64 string, got {raw.decode():.40}") from None


def _text(name: str, value: bytes) -> dict[str, str]:
    try:
        return {name: value.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(value).decode()}


def _header(value: bytes | None) -> Any:
    try:
        return None if value is None else value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value or b"").decode()}
