"""Incremental parser of commands: arrays of bulk strings, and inline commands."""

from __future__ import annotations

import re
from collections import deque
from typing import Final

from gateways.redis.limits import ARGUMENTS_MAX, COMMAND_BYTES_MAX, LINE_BYTES_MAX

ARGUMENT_OVERHEAD_BYTES: Final = 48
"""Memory that an argument uses besides its content."""
SPLIT_BYTES_MAX: Final = 512 * 1024
"""Largest input that the fast path splits into lines."""

_COUNTS: Final = {b"*%d" % count: count for count in range(1, 1_025)}
_SIZES_CACHED: Final = 1_024
_SIZE_LINES: Final = [b"$%d" % size for size in range(_SIZES_CACHED)]
_LENGTH = re.compile(rb"(0|-?[1-9][0-9]{0,17})\r")
_WORD = re.compile(
    rb"""\s*+([^ \t\r\n"']*+)(?:(?:"((?:[^"\\]|\\.)*+)"|'((?:\\'|[^'])*+)')(?!\S)|(?!["']))\s*+""", re.DOTALL
)
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|.)", re.DOTALL)
_ESCAPED = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}

Parsed = tuple[list[bytes], int]
"""A command's arguments, and their size in memory."""


class ProtocolError(Exception):
    """The input is not RESP, or is over a limit. The parser cannot continue."""


class Parser:
    def __init__(self) -> None:
        self._pending = bytearray()
        self._needed_bytes = 0
        """The size that `_pending` must reach before parsing can progress, or 0 if it needs the end of a line."""
        self._args: list[bytes] = []
        self._args_bytes = 0
        self._missing = 0
        """Arguments that the current command still lacks."""

    @property
    def pending_bytes(self) -> int:
        """The size of the incomplete command."""
        return len(self._pending) + self._args_bytes

    def feed(self, data: bytes, commands: deque[Parsed]) -> None:
        """Append the complete commands. Raises ProtocolError, after appending those before the error."""
        if self._pending:
            self._pending += data
            size = len(self._pending)
            if size < self._needed_bytes or not (self._needed_bytes or b"\n" in data or size > LINE_BYTES_MAX):
                return
            data = bytes(self._pending)
        self._needed_bytes = position = 0
        while self._missing and position < len(data) and (after := self._step(data, position, commands)):
            position = after
        if not self._missing and len(data) <= SPLIT_BYTES_MAX:
            position += _split_plain(data[position:], commands)
        while position < len(data) and (after := self._step(data, position, commands)):
            position = after
        self._pending = bytearray(data[position:])

    def _step(self, data: bytes, start: int, commands: deque[Parsed]) -> int:
        """Parse an inline command, an array's header or an argument. Return its end, or 0 if it is incomplete."""
        end = data.find(b"\n", start, start + LINE_BYTES_MAX + 1)
        is_array = data[start] == ord("*")
        if end < 0:
            if len(data) - start > LINE_BYTES_MAX:
                what = (
                    "bulk count string"
                    if self._missing
                    else "mbulk count string"
                    if is_array
                    else "inline request"
                )
                raise ProtocolError(f"too big {what}")
            return 0
        if self._missing:
            return self._argument(data, start, end, commands)
        if is_array:
            count = _LENGTH.fullmatch(data, start + 1, end)
            if count is None or int(count[1]) > ARGUMENTS_MAX:
                raise ProtocolError("invalid multibulk length")
            self._missing = max(int(count[1]), 0)
            self._args_bytes = ARGUMENT_OVERHEAD_BYTES if self._missing else 0
        elif args := _split_inline(data[start:end]):
            commands.append((args, end - start + ARGUMENT_OVERHEAD_BYTES * len(args)))
        return end + 1

    def _argument(self, data: bytes, start: int, end: int, commands: deque[Parsed]) -> int:
        if data[start] != ord("$"):
            raise ProtocolError(f"expected '$', got '{data[start : start + 1].decode(errors='surrogateescape')}'")
        length = _LENGTH.fullmatch(data, start + 1, end)
        if length is None or (size := int(length[1])) < 0:
            raise ProtocolError("invalid bulk length")
        if self._args_bytes + size > COMMAND_BYTES_MAX:
            raise ProtocolError(f"invalid bulk length: a command may have {COMMAND_BYTES_MAX} bytes")
        after = end + size + 3
        if after > len(data):
            self._needed_bytes = after - start
            return 0
        if data[after - 2 : after] != b"\r\n":
            raise ProtocolError(f"a bulk string is longer than its length of {size}")
        self._args.append(data[end + 1 : after - 2])
        self._args_bytes += size + ARGUMENT_OVERHEAD_BYTES
        self._missing -= 1
        if not self._missing:
            commands.append((self._args, self._args_bytes))
            self._args, self._args_bytes = [], 0
        return after


def _split_plain(data: bytes, commands: deque[Parsed]) -> int:
    """The fast path: take the leading commands that have no CRLF in an argument. Return the bytes taken."""
    lines = data.split(b"\r\n")
    first, last, taken_bytes = 0, len(lines) - 1, 0
    while (count := _COUNTS.get(lines[first], 0)) and (after := first + 1 + 2 * count) <= last:
        args: list[bytes] = []
        args_bytes, framing_bytes = 0, len(lines[first]) + 2
        for at in range(first + 1, after, 2):
            line, argument = lines[at], lines[at + 1]
            size = len(argument)
            if line != (_SIZE_LINES[size] if size < _SIZES_CACHED else b"$%d" % size):
                return taken_bytes
            args.append(argument)
            args_bytes += size
            framing_bytes += len(line) + 4
        commands.append((args, args_bytes + ARGUMENT_OVERHEAD_BYTES * (count + 1)))
        taken_bytes += args_bytes + framing_bytes
        first = after
    return taken_bytes


def _split_inline(line: bytes) -> list[bytes]:
    """Split at spaces, except inside quotes."""
    line, args, position = line.strip(), [], 0
    while position < len(line):
        word = _WORD.match(line, position)
        if word is None:
            raise ProtocolError("unbalanced quotes in request")
        bare, double, single = word.groups(b"")
        args.append(bare + _ESCAPE.sub(_unescape, double) + single.replace(b"\\'", b"'"))
        position = word.end()
    return args


def _unescape(escape: re.Match[bytes]) -> bytes:
    code = escape[1]
    return bytes([int(code[1:], 16)]) if len(code) == 3 else _ESCAPED.get(code, code)
