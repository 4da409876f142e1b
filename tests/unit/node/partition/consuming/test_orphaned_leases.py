"""Leases without a deadline: what ends them, and what does not."""

from types import SimpleNamespace

from node.delivery.lease_owners import NO_DEADLINE_MS, node_owner
from node.delivery.record_state import Blame, Loss
from node.delivery.subscription import SharedSubscription
from node.partition.consuming.orphaned_leases import SILENT_MS, OrphanedLeases
from node.state.queue_usage import QueueUsage


def test_a_cancelled_consumer_keeps_only_the_records_that_it_has_seen():
    shared = SharedSubscription()
    for lease_id in range(5):
        shared.lease(1, lease_id, "1.1.1", [(2 * lease_id, 2 * lease_id + 1)], NO_DEADLINE_MS)
    loss = Loss(Blame.KEEP, seen_lease_id=1, seen_offset=2)
    assert [shared.requeue_consumer(2, "1.1.1", 3, loss) for _ in range(3)] == [3, 1, 0]
    again = shared.lease(3, 5, "1.1.2", [(0, 9)], 100)
    assert [(offset, count) for first, last, count in again for offset in range(first, last + 1)] == [
        (offset, 1) for offset in range(3, 10)
    ]
    assert shared.ack(4, [(0, 0, 1), (1, 2, 2)]).records == 3


def test_only_a_long_outage_orphans_leases_and_only_those_without_a_deadline():
    shared, up = SharedSubscription(), {1}
    getter = node_owner(2, 1, "request")
    owners = {"1.1.1": NO_DEADLINE_MS, "2.1.1": NO_DEADLINE_MS, "2.1.2": 30_000, getter: NO_DEADLINE_MS}
    for number, (owner, lease_ms) in enumerate(owners.items()):
        shared.lease(1, number, owner, [(number, number)], lease_ms)
    orphans = OrphanedLeases(
        SimpleNamespace(shared={"": shared}, usage=QueueUsage()), up.__contains__, lambda node: False
    )
    assert orphans.check(0) == []
    up.add(2)
    assert (orphans.check(SILENT_MS), orphans.next_ms) == ([], None)
    up.remove(2)
    assert orphans.check(2 * SILENT_MS) == []
    assert orphans.check(3 * SILENT_MS) == ["2.1.1", getter]


def test_exit_of_its_node_ends_an_idle_exclusive_consumer_at_once():
    usage = QueueUsage()
    usage.attach(1, "2.1.1", exclusive=True)
    orphans = OrphanedLeases(
        SimpleNamespace(shared={"": SharedSubscription()}, usage=usage), lambda node: False, lambda node: True
    )
    assert orphans.check(0) == ["2.1.1"]


def test_node_that_is_only_silent_gets_longer():
    usage = QueueUsage()
    usage.attach(1, "2.1.1", exclusive=True)
    state = SimpleNamespace(shared={"": SharedSubscription()}, usage=usage)
    orphans = OrphanedLeases(state, lambda node: False, lambda node: False)
    assert [orphans.check(now_ms) for now_ms in (0, SILENT_MS - 1, SILENT_MS)] == [[], [], ["2.1.1"]]


def test_exit_of_its_node_ends_a_registered_consumer_unless_its_leases_will_time_out():
    usage = QueueUsage()
    for consumer in ("1.1.1", "2.1.1", "2.1.2"):
        usage.attach(1, consumer, exclusive=False)
    shared = SharedSubscription()
    shared.lease(1, 0, "2.1.2", [(0, 0)], 30_000)
    state = SimpleNamespace(shared={"": shared}, usage=usage)
    orphans = OrphanedLeases(state, lambda node: node == 1, lambda node: node == 2)
    assert orphans.check(0) == ["2.1.1"]
    assert orphans.next_ms is not None
