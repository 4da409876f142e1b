"""The broker's rules for single records, applied in the client.

The broker rejects a whole batch for one invalid record. These rules find that record, so that it can fail alone.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from plait.wire import Buffer
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.batch.checks import HEADER_OVERHEAD_BYTES, NO_KEY, check_header_count, too_large
from plait.wire.batch.records import iterate
from plait.wire.errors import BadRequest, BatchInvalid, PlaitError, RecordTooLarge
from plait.wire.headers.delivery import read_delivery


@dataclass(frozen=True, slots=True)
class RecordRules:
    max_record_bytes: int | None = None
    needs_key: bool = False
    has_delivery_options: bool = False
    refusal: BadRequest | None = None
    """An error of the broker that names the records at fault."""

    @classmethod
    def from_settings(cls, settings: Mapping[str, Any], limits: Mapping[str, Any]) -> RecordRules:
        """Return the rules of a queue or topic with these settings, on a broker with these limits."""
        sizes = [size for each in (settings, limits) if (size := each.get("max_record_bytes")) is not None]
        return cls(min(sizes, default=None), "compact" in settings.get("cleanup", ""), has_delivery_options=True)

    @classmethod
    def from_error(cls, error: PlaitError) -> RecordRules | None:
        """Return the rules that a rejected batch may have broken, or None if no single record caused the error."""
        if isinstance(error, RecordTooLarge):
            return cls(error.limit_bytes, has_delivery_options=True)
        if isinstance(error, BatchInvalid) and NO_KEY in error.message:
            return cls(needs_key=True)
        return cls(has_delivery_options=True, refusal=error) if isinstance(error, BadRequest) else None

    def check(self, value: Buffer | None, key: Buffer | None, headers: Sequence[tuple[str, Any]]) -> None:
        """Raise RecordTooLarge, BatchInvalid or BadRequest if the broker would reject the record."""
        size_bytes = len(key or b"") + len(value or b"")
        check_header_count(len(headers))
        for name, content in headers:
            size_bytes += len(name.encode()) + len(content or b"") + HEADER_OVERHEAD_BYTES
        if self.max_record_bytes is not None and size_bytes > self.max_record_bytes:
            raise too_large("record", size_bytes, self.max_record_bytes)
        if self.needs_key and key is None:
            raise BatchInvalid(f"the record {NO_KEY}; it was not stored: give every record a key")
        if self.has_delivery_options and headers:
            read_delivery(headers)

    def split(self, batch: Buffer) -> tuple[dict[int, PlaitError], BatchBuilder]:
        """Return the errors of a batch's invalid records by index, and a builder that holds the other records."""
        header = read_header(batch)
        errors: dict[int, PlaitError] = {}
        valid = BatchBuilder(header.base_timestamp_ms, header.compression)
        if self.refusal is not None:
            errors = dict.fromkeys(self.refusal.indexes or (), self.refusal)
        for index, record in enumerate(iterate(batch)):
            if index in errors:
                continue
            try:
                self.check(record.value, record.key, record.headers)
            except PlaitError as error:
                errors[index] = error.with_traceback(None)
            else:
                valid.append(record.value, record.key, record.packed_headers, record.timestamp_ms)
        return errors, valid
