"""What the broker writes into the header of a published batch."""

from __future__ import annotations

from cluster.model.topic_settings import settings_from
from node.partition.publish import Publish
from node.records.decompress import DECODED_BYTES_MAX
from node.records.entries import batch_of
from node.records.validation import check_batch
from plait.wire.batch import BatchBuilder, BatchLimits, encode_batch, read_header, validate
from plait.wire.batch.header import with_max_timestamp
from tests.unit.node.partition.forward_retries_helpers import Leader


def test_the_leader_epoch_is_the_raft_term():
    publishes = Leader(settings_from("queue", {})).publishing
    publishes.term = 7
    batch = encode_batch([b"x"], 1_000)
    publishes.offer(Publish(batch, read_header(batch), "c"), 0)
    ((proposal, _),) = publishes.proposals
    assert validate(batch_of(proposal.payload), BatchLimits()).leader_epoch == 7


def test_a_wrong_highest_timestamp_is_corrected():
    builder = BatchBuilder(compression="lz4")
    for timestamp_ms in (500, 90_000, 20):
        builder.append(b"x", timestamp_ms=timestamp_ms)
    right = builder.build()
    wrong = with_max_timestamp(right, -1)
    assert check_batch(wrong, read_header(wrong), BatchLimits(), DECODED_BYTES_MAX) == right
