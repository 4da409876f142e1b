"""Record batches (Kafka's RecordBatch, magic 2), the format used for transfer, replication and storage.

Re-exports the main names of `header`, `checks`, `records` and `builder`.
"""

from __future__ import annotations

from plait.wire.builder import BatchBuilder, encode_batch, packed_headers
from plait.wire.checks import (
    BATCH_RECORDS_MAX,
    MAX_BATCH_BYTES,
    MAX_RECORD_BYTES,
    BatchLimits,
    Limits,
    check_records,
    validate,
)
from plait.wire.header import (
    CODECS,
    HEADER_BYTES,
    BatchHeader,
    assign,
    assigned,
    checksum,
    read_header,
    split,
)
from plait.wire.records import (
    OPEN_BYTES_MAX,
    Record,
    RecordRun,
    header_runs,
    iterate,
    iterate_run,
    open_body,
    placed_records,
    positions,
    read_headers,
    records_of,
    run_of,
    whole,
)

__all__ = [
    "BATCH_RECORDS_MAX",
    "CODECS",
    "HEADER_BYTES",
    "MAX_BATCH_BYTES",
    "MAX_RECORD_BYTES",
    "OPEN_BYTES_MAX",
    "BatchBuilder",
    "BatchHeader",
    "BatchLimits",
    "Limits",
    "Record",
    "RecordRun",
    "assign",
    "assigned",
    "check_records",
    "checksum",
    "encode_batch",
    "header_runs",
    "iterate",
    "iterate_run",
    "open_body",
    "packed_headers",
    "placed_records",
    "positions",
    "read_header",
    "read_headers",
    "records_of",
    "run_of",
    "split",
    "validate",
    "whole",
]
