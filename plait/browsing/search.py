"""What a search looks for in each message."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cached_property

from msgspec import Struct

from plait.browsing.fields import decode_fields
from plait.wire.batch import Record
from plait.wire.errors import BatchInvalid
from plait.wire.headers.protocols import REDIS_PACKED

FIND_BYTES = 1 << 20
"""Bytes searched in one call, which no other thread can interrupt."""
ESCAPED_BYTES_MAX = 6
"""The longest JSON escape of one byte."""
SHORT_ESCAPES = {'"': b'"', "\\": b"\\", "/": b"/", "\b": b"b", "\f": b"f", "\n": b"n", "\r": b"r", "\t": b"t"}


class Search(Struct, frozen=True, dict=True):
    """A message matches if it meets every condition that is set."""

    key: bytes | None = None
    header: str = ""
    """The name of a header, as it is stored or as `decode_fields` gives it."""
    header_value: bytes | None = None
    text: bytes = b""
    """Occurs in the key, the body, or the name or value of a header. Case matters."""
    since_ms: int | None = None
    until_ms: int | None = None
    """Exclusive."""

    @property
    def reads_content(self) -> bool:
        return self.key is not None or bool(self.header or self.text)

    def matches(self, record: Record) -> bool:
        return (
            (self.since_ms is None or record.timestamp_ms >= self.since_ms)
            and (self.until_ms is None or record.timestamp_ms < self.until_ms)
            and (self.key is None or record.key == self.key)
            and (not self.header or self._has_header(record))
            and (not self.text or self._has_text(record))
        )

    @cached_property
    def _escaped(self) -> re.Pattern[bytes]:
        """Finds the text inside a JSON string. Encoders differ in which characters they escape, and how."""
        return re.compile(b"".join(map(_spellings, self.text.decode(errors="surrogateescape"))))

    def _has_header(self, record: Record) -> bool:
        packed, name = record.packed_headers, self.header
        if not (name.encode() in packed or name.startswith("amqp.") or REDIS_PACKED.encode() in packed):
            return False
        with suppress(BatchInvalid):
            if any(each == name and self.header_value in (None, value or b"") for each, value in record.headers):
                return True
        fields = decode_fields(record)
        return any(
            each.name == name and self.header_value in (None, each.value or b"")
            for each in (*fields.headers, *fields.properties)
        )

    def _has_text(self, record: Record) -> bool:
        if self._is_in(record.value) or self._is_in(record.key):
            return True
        if not self._is_in(record.packed_headers):
            return False
        fields = decode_fields(record)  # the match may be in the encoding, which nobody sees
        return any(
            self._is_in(each.name.encode()) or self._is_in(each.value)
            for each in (*fields.headers, *fields.properties)
        )

    def _is_in(self, data: bytes | None) -> bool:
        data, overlap = data or b"", ESCAPED_BYTES_MAX * len(self.text)
        for at in range(0, len(data), FIND_BYTES):
            end = at + FIND_BYTES + overlap
            if data.find(self.text, at, end) >= 0 or (
                data.find(b"\\", at, end) >= 0 and self._escaped.search(data, at, end)
            ):
                return True
        return False


def _spellings(character: str) -> bytes:
    """Return a pattern without backtracking for a character and its escapes."""
    units = character.encode("utf-16-be", "surrogatepass").hex(" ", 2).split()
    escapes = ["".join(rf"\\u(?i:{unit})" for unit in units).encode()]
    if short := SHORT_ESCAPES.get(character):
        escapes.append(rb"\\" + re.escape(short))
    return b"(?>%s)" % b"|".join([*escapes, re.escape(character.encode(errors="surrogateescape"))])
