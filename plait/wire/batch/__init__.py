"""Record batches (Kafka's RecordBatch, magic 2), the format used for transfer, replication and storage.

Re-exports the main names of `header`, `checks`, `records` and `builder`.
"""

from __future__ import annotations

from plait.wire.batch.builder import BatchBuilder, encode_batch, packed_headers
from plait.wire.batch.checks import (
    BATCH_RECORDS_MAX,
    MAX_BATCH_BYTES,
    MAX_RECORD_BYTES,
    BatchLimits,
    Limits,
    check_records,
    validate,
)
from plait.wire.batch.header import (
    CODECS,
    HEADER_BYTES,
    BatchHeader,
    assign,
    assigned,
    checksum,
    read_header,
    split,
)
from plait.wire.batch.records import (
    DECOMPRESSED_BYTES_MAX,
    Record,
    RecordRun,
    as_bytes,
    batch_records,
    checked_records,
    decompress_body,
    header_runs,
    iterate,
    iterate_run,
    positions,
    read_headers,
    records_of,
    run_of,
    sections,
)

__all__ = [
    "BATCH_RECORDS_MAX",
    "CODECS",
    "DECOMPRESSED_BYTES_MAX",
    "HEADER_BYTES",
    "MAX_BATCH_BYTES",
    "MAX_RECORD_BYTES",
    "BatchBuilder",
    "BatchHeader",
    "BatchLimits",
    "Limits",
    "Record",
    "RecordRun",
    "as_bytes",
    "assign",
    "assigned",
    "batch_records",
    "check_records",
    "checked_records",
    "checksum",
    "decompress_body",
    "encode_batch",
    "header_runs",
    "iterate",
    "iterate_run",
    "packed_headers",
    "positions",
    "read_header",
    "read_headers",
    "records_of",
    "run_of",
    "sections",
    "split",
    "validate",
]
