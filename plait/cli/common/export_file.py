"""The file that `plait queue export` writes and `plait queue import` reads.

    {"export": {"queue": "orders", "partitions": 4}}
    one line for each message, in the NDJSON format of message_format.py
    {"end": {"messages": 1000, "crc32": 305419896}}

The checksum covers the parsed messages and not the text, so an editor may change line ends, spacing and escapes.
"""

from __future__ import annotations

import re
import zlib
from typing import Annotated, TypeVar, cast

import msgspec
from msgspec import Meta, Struct

from plait import Received
from plait.cli.common.message_format import (
    LINE_BYTES_MAX,
    LineInvalid,
    LineReader,
    parse_with_partition,
    to_json_line,
)
from plait.common.escaping import escape_json
from plait.common.plural import plural

EXPORT_LINE_BYTES_MAX = 8 * LINE_BYTES_MAX
"""Holds the line of any message, although JSON writes a control character as six bytes."""
ACCEPT_EDITS = "pass --edited to import it as it is"
_FRAME = re.compile(rb'\s*\{\s*"(export|end)"\s*:')

Headers = list[tuple[str, bytes | None]]


class Start(Struct, frozen=True):
    queue: str
    partitions: Annotated[int, Meta(ge=1)]


class End(Struct, frozen=True):
    messages: int
    crc32: int


Frame = TypeVar("Frame", Start, End)


class Exported(Struct, frozen=True):
    """A message of the file. The checksum covers these fields, in this order."""

    partition: int | None
    timestamp_ms: int | None
    key: bytes | None
    value: bytes | None
    headers: Headers


class _Tally:
    """Counts and checksums a file's messages."""

    def __init__(self) -> None:
        self.messages = 0
        self.crc32 = 0

    def add(self, message: Exported) -> None:
        self.messages += 1
        self.crc32 = zlib.crc32(msgspec.msgpack.encode(msgspec.structs.astuple(message)), self.crc32)


class ExportEncoder:
    """Encodes the lines of one file, each with its newline."""

    def __init__(self) -> None:
        self._tally = _Tally()

    @property
    def messages(self) -> int:
        return self._tally.messages

    def first_line(self, start: Start) -> bytes:
        return escape_json(msgspec.json.encode({"export": start})) + b"\n"

    def line(self, message: Received) -> bytes:
        is_tombstone = not message.has_value and message.key is not None  # the format has no other null value
        value = None if is_tombstone else message.value
        self._tally.add(
            Exported(message.partition, message.timestamp_ms, message.key, value, message.header_items)
        )
        return to_json_line(message) + b"\n"

    def last_line(self) -> bytes:
        return msgspec.json.encode({"end": End(self._tally.messages, self._tally.crc32)}) + b"\n"


class ExportReader:
    """Reads a file's messages, and checks that they are all of those that were exported, unchanged.

    With `is_edited`, the first and the last line are optional, and are not compared with the messages.
    """

    def __init__(self, descriptor: int, *, is_edited: bool) -> None:
        self.start: Start | None = None
        self._lines = LineReader(descriptor, EXPORT_LINE_BYTES_MAX)
        self._is_edited = is_edited
        self._tally = _Tally()
        self._number = 0
        self._has_ended = False

    async def next(self) -> list[tuple[int, Exported]] | None:
        """Return the next messages with their line numbers, or None at the end. Raises LineInvalid."""
        lines = await self._lines.next()
        if lines is None:
            self._check_complete()
            return None
        messages = []
        for index, line in enumerate(lines, 1):
            self._number += 1
            try:
                message = self._parse(line)
            except LineInvalid as error:
                is_last = index == len(lines) and await self._lines.next() is None
                if is_last and self.start is not None and not self._has_ended and not line.rstrip().endswith(b"}"):
                    raise LineInvalid(
                        f"the file is cut off within line {self._number}: copy or export it again"
                    ) from error
                raise
            if message is not None:
                messages.append((self._number, message))
        return messages

    def _parse(self, line: bytes) -> Exported | None:
        if not line.strip():
            return None
        if self._has_ended and not self._is_edited:
            raise LineInvalid(
                f"line {self._number} follows the export's last line: give each export its own file, or "
                f"{ACCEPT_EDITS}"
            )
        frame = _FRAME.match(line)
        if frame and frame[1] == b"export":
            self._begin(self._frame(line, "export", Start))
            return None
        if frame:
            self._end(self._frame(line, "end", End))
            return None
        parsed, partition = parse_with_partition(line, self._number, "remove it")
        self._check_begun()
        key = cast("bytes | None", parsed.key)
        value = cast("bytes | None", parsed.value)
        message = Exported(partition, parsed.timestamp_ms, key, value, cast(Headers, parsed.headers))
        self._tally.add(message)
        return message

    def _frame(self, line: bytes, name: str, kind: type[Frame]) -> Frame:
        try:
            members = msgspec.json.decode(line, type=dict[str, msgspec.Raw])
            if len(members) > 1:
                raise ValueError(f"it has other fields than {name}")
            return msgspec.json.decode(members[name], type=kind)
        except (ValueError, RecursionError) as error:
            raise LineInvalid(f'line {self._number} is not a valid "{name}" line: {error}') from None

    def _begin(self, start: Start) -> None:
        if self.start is not None and not self._is_edited:
            raise LineInvalid(
                f"line {self._number} begins another export before the first has ended: give each export its own "
                f"file, or {ACCEPT_EDITS}"
            )
        self.start = start
        self._has_ended = False

    def _check_begun(self) -> None:
        if self.start is None and not self._is_edited:
            raise LineInvalid(
                f'the file lacks its first line, {{"export": ...}}, before line {self._number}, so `plait queue '
                f"export` did not write it like this: {ACCEPT_EDITS}"
            )

    def _end(self, end: End) -> None:
        self._check_begun()
        self._has_ended = True
        if self._is_edited:
            return
        if self._tally.messages != end.messages:
            raise LineInvalid(
                f"the file has {plural(self._tally.messages, 'message')}, but line {self._number} says that "
                f"{end.messages:,} were exported: if lines were removed or added on purpose, {ACCEPT_EDITS}"
            )
        if self._tally.crc32 != end.crc32:
            raise LineInvalid(
                f"the messages do not match the checksum in line {self._number}, so they were edited, reordered "
                f"or saved in another encoding: if that was on purpose, {ACCEPT_EDITS}"
            )

    def _check_complete(self) -> None:
        if self._has_ended or self._is_edited:
            return
        if self.start is None:
            raise LineInvalid("the file is empty, which even the export of an empty queue is not: export it again")
        raise LineInvalid(
            f'the file is cut off after line {self._number}, since its last line, {{"end": ...}}, is missing: '
            f"copy or export it again, or {ACCEPT_EDITS}"
        )
