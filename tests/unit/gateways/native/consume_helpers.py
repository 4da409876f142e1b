"""What test_consume.py shares with other tests."""

from __future__ import annotations

from plait.wire.batch import positions, read_header, run_of
from plait.wire.batch.header import HEADER_BYTES
from plait.wire.native.responses import Delivered
from tests.unit.gateways.native.scripted import (
    batch,
)


def leased(*values: bytes, lease_id: int = 1, deliveries: int = 1) -> Delivered:
    data = batch(*values)
    body = memoryview(data)[HEADER_BYTES:]
    run = run_of(read_header(data), body, positions(body), 0, len(values) - 1)
    return Delivered(lease_id, deliveries, run)
