"""Delivery policy: consumer priorities, single active consumer, pausing and rate limits."""

from __future__ import annotations

from typing import cast

from hypothesis import given
from hypothesis import strategies as st

from cluster.model.topic_settings import QueueSettings
from node.dispatch.consumer import UNRANKED, Consumer, DispatchOptions, Reservation
from node.dispatch.dispatcher import UNLIMITED_RECORDS, Dispatcher
from node.partition.consuming.delivery_policy import DeliveryPolicy
from node.records.cache import RecordCache
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from replication.runtime.environment import Tasks
from replication.storage.log import GroupLog
from tests.partition_commands import Command
from tests.unit.node.memory_log import MemoryLog, batch_entry, command_entry

RECORDS = 40
PREFETCH = 4


class Queue:
    """A queue of RECORDS records, whose lease commands are applied when the test says so."""

    def __init__(self) -> None:
        self.log = MemoryLog([batch_entry(1, 0, *[b"x"] * RECORDS)])
        self.state = PartitionState(is_queue=True)
        self.state.apply(self.log.entries[0])
        self.shared = self.state.shared[QUEUE_SUBSCRIPTION]
        self.consumers = Dispatcher("jobs/0", RecordCache(cast(GroupLog, self.log)), cast(Tasks, None))
        self.here: dict[int, Consumer] = {}
        self.in_flight: list[Reservation] = []
        self._index = 1

    def add_consumer(self, number: int, priority: int = 0, since_ms: int = 0, stamp_ms: int = 0) -> None:
        consumer = Consumer(
            f"1.1.{number}",
            QUEUE_SUBSCRIPTION,
            PREFETCH,
            30_000,
            lambda runs: None,
            lambda error: None,
            DispatchOptions(priority, since_ms),
        )
        self.here[number] = consumer
        self.consumers.add(consumer, self.shared, log_time_ms=stamp_ms)

    def disconnect(self, number: int) -> None:
        """Disconnect a consumer and requeue its leases."""
        self.consumers.remove(self.here.pop(number))
        self.apply_all()
        self.command([Command.CONSUMER_GONE, f"1.1.{number}"])

    def choose(self, *, single: bool = False, room: int = UNLIMITED_RECORDS) -> list[Reservation]:
        reservations = self.consumers.choose(
            self.state.next_offset, 100, {QUEUE_SUBSCRIPTION: room}, single=single
        )
        self.in_flight += reservations
        return reservations

    def apply_all(self) -> None:
        for reservation in self.in_flight:
            name = reservation.consumer.consumer_id
            result = self.command([Command.LEASE, QUEUE_SUBSCRIPTION, name, 30_000, reservation.ranges])
            self.consumers.on_leased(reservation, *cast("tuple[int, list[tuple[int, int, int]]]", result))
        self.in_flight.clear()

    def command(self, command: list[object]) -> object:
        self._index += 1
        return self.state.apply(command_entry(self._index, 1, command))[0]

    def settle(self, number: int, action: Command) -> None:
        """A consumer settles all that it holds."""
        runs = [run for run in self.shared.window.runs() if run[2].consumer == f"1.1.{number}"]
        items = [[state.lease_id, first, last] for first, last, state in runs]
        self.command([action, QUEUE_SUBSCRIPTION, items, *([0] if action is Command.RETURN else [])])

    def credit(self, number: int) -> int:
        consumer = self.here[number]
        return PREFETCH - consumer.reserved - self.shared.leased_by(consumer.consumer_id)


STEPS = st.lists(
    st.tuples(st.sampled_from(["come", "go", "choose", "apply", "ack", "return", "pause"]), st.integers(1, 5)),
    max_size=60,
)
PRIORITIES = st.lists(st.integers(-1, 1), min_size=5, max_size=5)


def step(queue: Queue, what: str, number: int, priority: int) -> None:
    """Run any step except "choose"."""
    if what == "come" and number not in queue.here:
        queue.add_consumer(number, priority, since_ms=10 - number)
    elif what == "apply":
        queue.apply_all()
    elif number in queue.here:
        if what == "go":
            queue.disconnect(number)
        elif what in ("ack", "return"):
            queue.settle(number, Command.ACK if what == "ack" else Command.RETURN)
        elif what == "pause":
            queue.here[number].paused = not queue.here[number].paused


@given(STEPS, PRIORITIES)
def test_a_lower_priority_is_served_while_no_higher_one_has_credit(
    steps: list[tuple[str, int]], priorities: list[int]
) -> None:
    queue = Queue()
    for what, number in steps:
        if what != "choose":
            step(queue, what, number, priorities[number - 1])
            continue
        for reservation in queue.choose():
            served = reservation.consumer.options.priority
            for other, consumer in queue.here.items():
                if consumer.options.priority > served and not consumer.paused:
                    assert queue.credit(other) <= 0


@given(STEPS, PRIORITIES)
def test_single_active_consumer_is_top_ranked_and_waits_for_other_leases(
    steps: list[tuple[str, int]], priorities: list[int]
) -> None:
    queue = Queue()
    for what, number in steps:
        if what != "choose":
            step(queue, what, number, priorities[number - 1])
            continue
        holding = set(queue.shared.consumers()) | {
            reservation.consumer.consumer_id for reservation in queue.in_flight
        }
        for reservation in queue.choose(single=True):
            name = reservation.consumer.consumer_id
            assert holding <= {name}
            first = min(queue.here, key=lambda each: (-priorities[each - 1], 10 - each))
            assert name == f"1.1.{first}"
            holding.add(name)


def test_new_consumer_ranks_after_existing_ones() -> None:
    queue = Queue()
    queue.add_consumer(9, since_ms=70)
    for number, stamp_ms in ((8, 50), (7, 50), (6, 90)):
        queue.add_consumer(number, since_ms=UNRANKED, stamp_ms=stamp_ms)
    places = {number: consumer.options.since_ms for number, consumer in queue.here.items()}
    assert places == {9: 70, 8: 71, 7: 72, 6: 90}
    (reservation,) = queue.choose(single=True)
    assert reservation.consumer.consumer_id == "1.1.9"


def test_next_active_consumer_gets_requeued_records_first() -> None:
    queue = Queue()
    queue.add_consumer(1, since_ms=1)
    queue.add_consumer(2, since_ms=2)
    (reservation,) = queue.choose(single=True)
    assert (reservation.consumer.consumer_id, reservation.ranges) == ("1.1.1", [(0, 3)])
    queue.apply_all()
    queue.consumers.remove(queue.here.pop(1))
    assert queue.choose(single=True) == [], "its leases have not been requeued yet"
    queue.command([Command.CONSUMER_GONE, "1.1.1"])
    (reservation,) = queue.choose(single=True)
    assert (reservation.consumer.consumer_id, reservation.ranges) == ("1.1.2", [(0, 3)])


def test_next_active_consumer_waits_for_transactional_acks() -> None:
    queue = Queue()
    queue.add_consumer(1, since_ms=1)
    queue.add_consumer(2, since_ms=2)
    queue.choose(single=True)
    queue.apply_all()
    ((first, last, state),) = queue.shared.window.runs()
    queue.command([Command.BEGIN_TRANSACTION, 7, 0, 1_000])
    queue.command([Command.ACK_IN_TRANSACTION, 7, 0, QUEUE_SUBSCRIPTION, [[state.lease_id, first, last]]])
    (reservation,) = queue.choose(single=True)
    assert (reservation.consumer.consumer_id, reservation.ranges) == ("1.1.1", [(4, 7)]), (
        "the active consumer still gets other records"
    )
    queue.apply_all()
    queue.disconnect(1)
    assert queue.choose(single=True) == []
    queue.command([Command.END_TRANSACTION, 7, 0, False, 1_000])
    (reservation,) = queue.choose(single=True)
    assert (reservation.consumer.consumer_id, reservation.ranges) == ("1.1.2", [(0, 3)])


def test_paused_queue_has_no_allowance() -> None:
    policy = DeliveryPolicy(QueueSettings(paused=True))
    assert policy.allowance(QUEUE_SUBSCRIPTION) == 0
    assert not policy.awaits_permits(QUEUE_SUBSCRIPTION), "time alone changes nothing"
    policy.apply_settings(QueueSettings())
    assert policy.allowance(QUEUE_SUBSCRIPTION) == UNLIMITED_RECORDS


def test_reservations_do_not_exceed_the_allowance() -> None:
    queue = Queue()
    queue.add_consumer(1)
    queue.add_consumer(2)
    assert sum(reservation.records for reservation in queue.choose(room=3)) == 3
