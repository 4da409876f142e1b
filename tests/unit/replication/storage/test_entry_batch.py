"""Entry batches cache their encoding."""

from __future__ import annotations

import pytest

from replication.machine.interface import Entry
from replication.storage.entry_batch import (
    JOIN_BELOW_BYTES,
    EncodedEntries,
    EntryBatch,
    encode_entry_batch,
    payload_bytes_of,
)
from replication.storage.wal_format import RECORD_BYTES


def entries(*payloads: bytes) -> list[Entry]:
    return [Entry(index, 1, 1, 0, 1, payload) for index, payload in enumerate(payloads, 1)]


def test_batch_is_encoded_once_and_a_list_each_time():
    run = EntryBatch(entries(b"one", b"two"))
    assert encode_entry_batch(7, run) is encode_entry_batch(7, run)
    assert encode_entry_batch(7, list(run)) is not encode_entry_batch(7, list(run))
    assert encode_entry_batch(7, list(run)) == encode_entry_batch(7, run)


def test_received_encoding_is_reused():
    came = EncodedEntries(7, b"records", (b"onetwo",), 6)
    assert encode_entry_batch(7, EntryBatch(entries(b"one", b"two"), came)) is came


def test_batch_is_reencoded_for_another_log():
    run = EntryBatch(entries(b"one", b"two"))
    sent = encode_entry_batch(7, run)
    assert encode_entry_batch(8 << 40 | 7, run) == encode_entry_batch(8 << 40 | 7, list(run)) != sent
    assert encode_entry_batch(7, run) == sent


def test_slice_is_reencoded():
    run = EntryBatch(entries(b"one", b"two", b"three"))
    encode_entry_batch(7, run)
    assert encode_entry_batch(7, run[1:]) == encode_entry_batch(7, entries(b"one", b"two", b"three")[1:])


@pytest.mark.parametrize("payloads", [[b""], [b"one"], [b"one", b"", b"three"]])
def test_batch_counts_its_bytes(payloads: list[bytes]):
    found = entries(*payloads)
    size_bytes = sum(map(len, payloads))
    assert (
        payload_bytes_of(found)
        == payload_bytes_of(EntryBatch(found))
        == EntryBatch(found).payload_bytes
        == size_bytes
    )
    made = encode_entry_batch(7, EntryBatch(found))
    assert (len(made.records), made.payload_bytes) == (RECORD_BYTES * len(found), size_bytes)
    assert b"".join(made.payloads) == b"".join(payloads)


def test_small_payloads_are_joined_and_large_ones_are_not_copied():
    small, large = bytes(JOIN_BELOW_BYTES - 1), bytes(JOIN_BELOW_BYTES)
    assert list(encode_entry_batch(7, entries(small, small)).payloads) == [small + small]
    found = encode_entry_batch(7, entries(large, large)).payloads
    assert [payload is large for payload in found] == [True, True]
