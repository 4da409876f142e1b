"""Delivery options, from publish at the leader to the replicated state."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.admission.limits import NodePressure
from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.cluster_settings import ClusterSettings, limits_of
from cluster.model.topic_settings import QueueSettings
from node.partition import publish as publishing_module
from node.partition.mailbox import Submit
from node.partition.publish import Publish, PublishHandler
from node.state import dedup
from node.state.machine import PartitionState
from plait.wire.batch import BatchBuilder, read_header
from plait.wire.batch.header import transactional
from plait.wire.errors import BadRequest, Overloaded
from plait.wire.headers.delivery import Delivery
from replication.machine.interface import Entry
from tests.partition_commands import Command
from tests.unit.node.memory_log import command_entry
from tests.unit.node.partition import delayed_delivery_helpers as deliveries
from tests.unit.node.partition.settings_barrier_helpers import Queue

NOW = 1_000


class Leader:
    """The publishing side of one queue's partition, and the state; `commit` applies what is proposed."""

    def __init__(self, settings: QueueSettings | None = None) -> None:
        self.state = PartitionState(is_queue=True)
        self.settings = settings or QueueSettings()
        limits = limits_of(self.settings, ClusterSettings())
        admission = PartitionAdmission(limits, NodePressure(), 0)
        self.publishing = PublishHandler("jobs/0", 0, self.state, admission, self.settings)
        self.publishing.begin_term(NOW)
        self.index = 0
        self.entries: list[Entry] = []

    def send(self, *asked: Delivery) -> Publish:
        builder = BatchBuilder()
        for each in asked:
            builder.append(b"x", headers=each.headers(), timestamp_ms=1)
        batch = builder.build()
        publish = Publish(batch, read_header(batch), "c")
        self.publishing.offer(publish, 0)
        return publish

    def commit(self) -> None:
        proposals, self.publishing.proposals = self.publishing.proposals, []
        for proposal, publish in proposals:
            entry = Entry(
                self._next(), 1, proposal.kind, proposal.base_offset, proposal.record_count, proposal.payload
            )
            ((offset, stamp_ms),) = self.apply(entry)
            self.publishing.on_committed(publish, offset, stamp_ms, 0)

    def command(self, stamp_ms: int, *command: Any) -> Any:
        return self.apply(command_entry(self._next(), stamp_ms, list(command)))[0]

    def apply(self, entry: Entry) -> list[Any]:
        self.entries.append(entry)
        return self.state.apply(entry)

    def _next(self) -> int:
        self.index += 1
        return self.index


PLAIN = Delivery()
LATER = Delivery(delay_ms=500)


def test_batch_with_ordering_options_is_leasable_only_after_commit() -> None:
    leader = Leader()
    leader.send(PLAIN, PLAIN)
    assert leader.publishing.leasable_next == leader.publishing.proposed_next == 2
    leader.send(PLAIN, LATER)
    leader.send(Delivery(ttl_ms=5))
    assert (leader.publishing.leasable_next, leader.publishing.proposed_next) == (2, 5)
    leader.commit()
    assert leader.publishing.leasable_next == 5
    assert leader.state.shared[""].summary().delayed == 1


def test_withdrawn_proposal_does_not_block_leasing() -> None:
    leader = Leader()
    leader.send(LATER)
    leader.send(PLAIN)
    leader.publishing.withdraw()
    assert leader.publishing.leasable_next == leader.publishing.proposed_next == 0
    leader.send(PLAIN)
    assert leader.publishing.leasable_next == 1


def test_invalid_option_is_rejected_before_proposal() -> None:
    leader = Leader()
    builder = BatchBuilder()
    builder.append(b"x", headers=[("plait.priority", b"high")], timestamp_ms=1)
    batch = builder.build()
    publish = Publish(batch, read_header(batch), "c")
    leader.publishing.offer(publish, 0)
    assert isinstance(publish.promise.error, BadRequest)
    assert not leader.publishing.proposals


def test_records_with_options_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publishing_module, "RECORDS_WITH_OPTIONS_MAX", 2)
    leader = Leader()
    leader.send(LATER, LATER)
    leader.commit()
    refused = leader.send(LATER).promise.error
    assert isinstance(refused, Overloaded)
    assert refused.details["reason"] == "specials"
    assert leader.send(PLAIN).promise.error is None
    leader.command(NOW + 500, Command.DUE)
    assert leader.send(LATER).promise.error is None


def test_option_changes_per_batch_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Applying 100,000 distinct message groups blocks every replica for about 2 s."""
    monkeypatch.setattr(publishing_module, "OPTION_CHANGES_MAX", 2)
    leader = Leader()
    assert leader.send(*[Delivery(priority=1)] * 3, LATER).promise.error is None
    assert isinstance(leader.send(*(Delivery(group=name) for name in "abc")).promise.error, BadRequest)


def test_full_dedup_table_accepts_ids_after_windows_expire(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dedup, "DEDUP_IDS_MAX", 2)
    leader = Leader(QueueSettings(dedup_window_ms=100))
    leader.send(Delivery(dedup="a"), Delivery(dedup="b"))
    leader.commit()
    assert isinstance(leader.send(Delivery(dedup="c")).promise.error, Overloaded)
    assert leader.send(LATER).promise.error is None, "it has no dedup id"
    leader.publishing.log_time_ms = NOW + 100
    assert leader.send(Delivery(dedup="c")).promise.error is None
    leader.commit()
    assert len(leader.state.dedup) == 1


@pytest.mark.parametrize("asked", [Delivery(), Delivery(priority=3), Delivery(ttl_ms=9_000), Delivery(delay_ms=9)])
@pytest.mark.parametrize("overflow", ["drop-oldest", "dead-letter"])
def test_overflow_keeps_the_new_message_when_all_others_are_leased(asked: Delivery, overflow: Any) -> None:
    queue = Queue(QueueSettings(max_backlog_records=2, overflow=overflow, dead_letter="dead"))
    deliveries.publish(queue, Delivery(), Delivery())
    assert len(deliveries.consume(queue, prefetch=2)) == 1
    deliveries.publish(queue, asked)
    assert queue.partition.state.backlog_records() == 3
    deliveries.publish(queue, asked)
    assert queue.partition.state.backlog_records() == 3, "the previous message is not leased, so it is evicted"


@pytest.mark.parametrize("overflow", ["drop-oldest", "dead-letter"])
def test_duplicates_do_not_cause_eviction(overflow: Any) -> None:
    queue = Queue(QueueSettings(max_backlog_records=3, overflow=overflow, dead_letter="dead"))
    three = [Delivery(dedup=name) for name in "abc"]
    for _ in range(2):
        deliveries.publish(queue, *three)
        assert queue.partition.state.live_entries() == [(0, 2)]
    deliveries.publish(queue, three[0], Delivery(dedup="d"))
    assert queue.partition.state.backlog_records() == 3
    assert queue.partition.state.shared[""].window.free_ranges(0, 7) == [(1, 2), (7, 7)], (
        "one message was added and one evicted"
    )


@pytest.mark.parametrize("committed", [True, False])
def test_uncommitted_transaction_does_not_cause_eviction(*, committed: bool) -> None:
    queue = Queue(QueueSettings(max_backlog_records=2, overflow="drop-oldest"))
    deliveries.publish(queue, PLAIN, PLAIN)
    queue.partition.post(Submit([Command.BEGIN_TRANSACTION, 7, 0, 1_000]))
    queue.commit()
    builder = BatchBuilder(producer_id=7, producer_epoch=0, base_sequence=0)
    for _ in range(2):
        builder.append(b"x", timestamp_ms=1)
    batch = transactional(builder.build())
    queue.partition.post(Publish(batch, read_header(batch), "c"))
    queue.commit()
    state = queue.partition.state
    assert state.shared[""].window.free_ranges(0, 3) == [(0, 1)]
    queue.partition.post(Submit([Command.END_TRANSACTION, 7, 0, committed, 1_000]))
    queue.commit()
    assert state.shared[""].window.free_ranges(0, 3) == [(0, 3 if committed else 1)]
    deliveries.publish(queue, PLAIN)
    assert state.shared[""].window.free_ranges(0, 4) == ([(3, 4)] if committed else [(1, 1), (4, 4)])


def test_byte_limit_evicts_only_the_excess_during_a_burst() -> None:
    queue = Queue(QueueSettings(max_backlog_bytes=10_000, overflow="drop-oldest"))
    for size_bytes in (900, 900, 910):
        batch = BatchBuilder()
        batch.append(bytes(size_bytes), timestamp_ms=1)
        built = batch.build()
        for _ in range(30):
            queue.partition.post(Publish(built, read_header(built), "c"))
        queue.commit()
        assert queue.partition.state.backlog_records() == 10_000 // len(built)


def test_duplicate_is_discarded_immediately() -> None:
    leader = Leader()
    leader.send(Delivery(dedup="a"))
    leader.send(Delivery(dedup="a"), Delivery(dedup="b"), Delivery(dedup="b"))
    leader.commit()
    assert leader.state.live_entries() == [(0, 0), (2, 2)]
    lease_id, _ = leader.command(NOW, Command.LEASE, "", "1.1.1", 50, [[0, 3]])
    leader.command(NOW, Command.ACK, "", [[lease_id, 0, 2]])
    assert (leader.state.start_offset, leader.state.live_entries()) == (4, [])


def test_dead_letters_enter_the_outbox_with_their_reason() -> None:
    leader = Leader()
    leader.command(NOW, Command.CONFIGURE, "", [1, True, True])
    leader.send(Delivery(ttl_ms=10), PLAIN, PLAIN)
    leader.commit()
    lease_id, _ = leader.command(NOW, Command.LEASE, "", "1.1.1", 50, [[1, 2]])
    leader.command(NOW + 1, Command.REJECT, "", [[lease_id, 1, 1]])
    leader.command(NOW + 2, Command.CONSUMER_GONE, "1.1.1")
    leader.command(NOW + 10, Command.DUE)
    found = []
    while leader.state.outbox:
        head = leader.state.outbox.head()
        assert leader.state.delivery_state(head.first).deliveries == (head.first > 0)
        found.append(tuple(head))
        leader.command(NOW + 11, Command.DEAD_LETTERED, "", head.first, head.last)
    assert found == [(1, 1, 4, NOW + 1, ""), (2, 2, 3, NOW + 2, ""), (0, 0, 2, NOW + 10, "")]
    assert leader.state.start_offset == 3


ASKED = st.builds(
    Delivery,
    deliver_at_ms=st.just(0),
    delay_ms=st.sampled_from([None, None, 3, 20]),
    expires_at_ms=st.just(0),
    ttl_ms=st.sampled_from([None, None, 5, 30]),
    priority=st.sampled_from([0, 0, 4, 9]),
    group=st.sampled_from(["", "", "g"]),
    dedup=st.sampled_from(["", "a", "b"]),
)
COMMANDS = st.sampled_from(["lease", "ack", "return", "reject", "due"])
STEPS = st.lists(
    st.one_of(st.lists(ASKED, min_size=1, max_size=3), st.tuples(COMMANDS, st.integers(0, 30), st.integers(0, 9))),
    max_size=40,
)


@given(STEPS, st.integers(0, 40))
@settings(max_examples=150, deadline=None)
def test_restored_replica_matches_the_leader(steps: list[Any], at: int) -> None:
    leader = Leader(QueueSettings(dedup_window_ms=15))
    leader.command(NOW, Command.CONFIGURE, "", [2, True, False])
    other = PartitionState(is_queue=True)
    told, stamp, leases = 0, NOW, [0]
    for number, step in enumerate(steps):
        if isinstance(step, list):
            leader.publishing.log_time_ms = stamp
            leader.send(*step)
            leader.commit()
        else:
            name, a, b = step
            stamp += b
            end = max(leader.state.next_offset - 1, 0)
            items = [[leases[-1], 0, end]]
            if name == "lease" and leader.state.next_offset:
                ranges = [[min(a, end), min(a + b, end)]]
                leases.append(leader.command(stamp, Command.LEASE, "", "1.1.1", 10, ranges)[0])
            elif name == "ack":
                leader.command(stamp, Command.ACK, "", items)
            elif name == "return":
                leader.command(stamp, Command.RETURN, "", items, b)
            elif name == "reject":
                leader.command(stamp, Command.REJECT, "", items)
            else:
                leader.command(stamp, Command.DUE)
        for entry in leader.entries[told:]:
            other.apply(entry)
        told = len(leader.entries)
        if number == at:
            restored = PartitionState(is_queue=True)
            restored.restore(other.snapshot())
            other = restored
        assert other.snapshot() == leader.state.snapshot()
        assert other.live_entries() == leader.state.live_entries()


@pytest.mark.parametrize("overflow", ["drop-oldest", "dead-letter"])
def test_lowered_backlog_limit_is_reached_gradually(overflow: Any) -> None:
    queue = Queue(QueueSettings())
    deliveries.publish(queue, *(Delivery(priority=number % 2) for number in range(350)))
    queue.change(QueueSettings(max_backlog_records=3, overflow=overflow, dead_letter="dead"))
    backlog = []
    for _ in range(5):
        deliveries.publish(queue, Delivery(priority=1))
        backlog.append(queue.partition.state.backlog_records())
    assert backlog[0] > backlog[1] > backlog[2]
    assert backlog[-1] == 3


@pytest.mark.parametrize("options", [LATER, Delivery(dedup="b")])
def test_small_limits_apply_only_while_memory_is_tight(monkeypatch: pytest.MonkeyPatch, options: Delivery) -> None:
    monkeypatch.setattr(publishing_module, "RECORDS_WITH_OPTIONS_MAX", 1)
    monkeypatch.setattr(dedup, "DEDUP_IDS_MAX", 1)
    leader = Leader()
    leader.send(LATER, Delivery(dedup="a"))
    leader.commit()
    assert "short of memory" in str(leader.send(options).promise.error)
    leader.publishing.has_spare_memory = lambda: True
    assert leader.send(options).promise.error is None
