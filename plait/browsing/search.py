"""What a search looks for in each message."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import cached_property

from msgspec import Struct

from plait.browsing.fields import decode_fields
from plait.wire.batch import Record
from plait.wire.errors import BatchInvalid
from plait.wire.headers.protocols import REDIS_PACKED

FIND_BYTES = 1 << 20
"""Bytes searched in one call, which no other thread can interrupt."""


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
    def _spellings(self) -> set[bytes]:
        """The text, also as it is inside a JSON string, where many encoders escape all but ASCII."""
        text = self.text.decode(errors="surrogateescape")
        return {self.text, json.dumps(text)[1:-1].encode()}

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
        if data:
            for text in self._spellings:
                for at in range(0, len(data), FIND_BYTES):
                    if data.find(text, at, at + FIND_BYTES + len(text)) >= 0:
                        return True
        return False
