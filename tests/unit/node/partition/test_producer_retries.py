"""The leader stores an idempotent producer's batch once, however often it is sent."""

from __future__ import annotations

from cluster.model.topic_settings import settings_from
from node.partition.mailbox import Published
from node.partition.publish import Publish
from plait.wire.batch import BatchBuilder, read_header
from tests.unit.node.partition.forward_retries_helpers import Leader


def send(leader: Leader, sequence: int) -> Publish:
    builder = BatchBuilder(producer_id=7, producer_epoch=0, base_sequence=sequence)
    builder.append(b"x", timestamp_ms=1_000)
    batch = builder.build()
    publish = Publish(batch, read_header(batch), "c")
    leader.publishing.offer(publish, 0)
    return publish


def test_resent_batch_is_stored_once_and_gets_its_original_offset() -> None:
    settings = settings_from("queue", {})
    leader = Leader(settings)
    send(leader, 0)
    first, in_flight = send(leader, 1), send(leader, 1)
    assert len(leader.publishing.proposals) == 2
    leader.commit()
    successor = Leader(settings, leader.state)
    committed, after_failover = send(leader, 1), send(successor, 1)
    assert leader.publishing.proposals == successor.publishing.proposals == []
    assert first.promise.result() == Published(0, 1, 1_000, 0, False)
    for retry in (in_flight, committed, after_failover):
        assert retry.promise.result() == Published(0, 1, 1_000, 0, True)
