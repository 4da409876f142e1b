"""The replicated state of a dead-letter exchange, compared with a model that tracks every record."""

from collections import Counter

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from node.state.dead_letter_outbox import VIA_EXCHANGE
from node.state.machine import PartitionState
from tests.partition_commands import Command
from tests.unit.node.state.handlers_helpers import Log

RECORDS = 24
TARGETS = st.sampled_from([7, 8, 9])
ROUTE = ["retries", None, "jobs"]


class Model(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.log = Log(RECORDS)
        self.apply(Command.CONFIGURE, "", [0, True, True])
        self.apply(Command.SET_DEAD_LETTER_TARGET, VIA_EXCHANGE, 1)
        self.lease = self.log.lease("1.1.1", 0, RECORDS - 1)
        self.leased = set(range(RECORDS))
        self.unrouted = []
        self.owed = {7: [], 8: [], 9: []}  # the offsets of each batch, by target
        self.sent = Counter()
        self.stored = set()
        self.discarded = Counter()
        self.is_set = True
        self.history = []

    def apply(self, *command):
        return self.log.apply(*command)

    def pending(self):
        return {offset for batches in self.owed.values() for batch in batches for offset in batch}

    @rule(first=st.integers(0, RECORDS - 1), more=st.integers(0, 4))
    def reject(self, first, more):
        offsets = range(first, first + more + 1)
        if self.is_set and self.leased.issuperset(offsets):
            self.apply(Command.REJECT, "", [[self.lease, first, first + more]])
            self.leased.difference_update(offsets)
            self.unrouted += offsets

    @precondition(lambda self: self.unrouted)
    @rule(picks=st.lists(st.tuples(st.integers(0, 2), st.sets(TARGETS), st.booleans()), min_size=1, max_size=4))
    def route(self, picks):
        choices, batch, entries = [], {}, [list(each[:2]) for each in self.log.state.outbox.entries()]
        for more, targets, is_cycle in picks:
            if not entries:
                break
            first, last = entries[0][0], min(entries[0][0] + more, entries[0][1])
            entries[:1] = [[last + 1, entries[0][1]]] if last < entries[0][1] else []
            choices.append([first, last, sorted(targets), is_cycle])
            offsets = [self.unrouted.pop(0) for _ in range(first, last + 1)]
            assert offsets == list(range(first, last + 1))
            for target in targets:
                batch.setdefault(target, []).extend(offsets)
            if not targets:
                self.discarded["dead-letter-cycle" if is_cycle else "dead-letter-unroutable"] += len(offsets)
        for target, offsets in batch.items():
            self.owed[target].append(offsets)
        self.history.append([Command.ROUTE_DEAD_LETTERS, ROUTE, choices, []])
        self.apply(*self.history[-1])

    @rule(target_group=TARGETS, stored=st.booleans(), records=st.integers(0, 3))
    def confirm(self, target_group, stored, records):
        if not self.owed[target_group]:
            return
        number = self.log.state.outbox.routed.pending[target_group][0].number
        batch, part = self.owed[target_group][0], []
        if stored and 0 < records < len(batch):
            offsets, part = set(batch[:records]), [[self.sent[target_group], records]]
            del batch[:records]
        else:
            offsets = set(self.owed[target_group].pop(0))
        if stored:
            self.stored |= offsets
            self.sent[target_group] += len(offsets)
        finished = offsets - self.pending()
        self.discarded["dead-letter-unroutable"] += len(finished - self.stored)
        self.history.append([Command.DEAD_LETTERS_ROUTED, target_group, number, "dead" if stored else "", *part])
        assert self.apply(*self.history[-1]) == len(finished & self.stored)

    @precondition(lambda self: self.history)
    @rule(data=st.data())
    def repeat_an_old_command(self, data):
        self.apply(*data.draw(st.sampled_from(self.history)))

    @rule(is_set=st.booleans())
    def change_the_setting(self, is_set):
        self.apply(Command.SET_DEAD_LETTER_TARGET, VIA_EXCHANGE if is_set else "", 1)
        self.is_set = is_set
        if not is_set:
            self.discarded["dead-letter-unset"] += len(self.unrouted)
            self.unrouted = []

    @rule()
    def restart(self):
        snapshot, restored = self.log.state.snapshot(), PartitionState(is_queue=True)
        restored.restore(snapshot)
        assert restored.snapshot() == snapshot
        restored.discards.unreported = self.log.state.discards.unreported
        self.log.state = restored

    @invariant()
    def agrees(self):
        state, pending = self.log.state, self.pending()
        routed = state.outbox.routed
        owed = {
            target: [
                [offset for each in batch.entries_for(target) for offset in range(each.first, each.last + 1)]
                for batch in batches
            ]
            for target, batches in routed.pending.items()
        }
        assert owed == {target: batches for target, batches in self.owed.items() if batches}
        assert routed.sequences == self.sent
        assert routed.copies == sum(len(each.targets) for batch in routed.unfinished() for each in batch.ranges)
        assert state.outbox.records == len(pending) + len(self.unrouted)
        assert state.backlog_records() == len(self.leased)
        assert self.log.live == sorted({*self.leased, *self.unrouted, *pending})
        assert {reason: count for (_, reason), count in state.discards.unreported.items()} == +self.discarded


TestModel = Model.TestCase
TestModel.settings = settings(max_examples=40, stateful_step_count=40, deadline=None)


def rejected_log(target):
    log = Log(2)
    log.apply(Command.CONFIGURE, "", [0, True, True])
    log.apply(Command.SET_DEAD_LETTER_TARGET, target, 1)
    log.apply(Command.REJECT, "", [[log.lease("1.1.1", 0, 1), 0, 1]])
    return log


def test_routing_is_ignored_once_a_dead_letter_queue_is_set():
    log = rejected_log("dead")
    before = log.state.outbox.snapshot()
    log.apply(Command.ROUTE_DEAD_LETTERS, ROUTE, [[0, 1, [7], False]], [])
    assert log.state.outbox.snapshot() == before


def test_sequence_of_a_deleted_target_is_forgotten():
    log = rejected_log(VIA_EXCHANGE)
    log.apply(Command.ROUTE_DEAD_LETTERS, ROUTE, [[0, 0, [7], False]], [])
    log.apply(Command.DEAD_LETTERS_ROUTED, 7, 0, "dead")
    assert log.state.outbox.routed.sequences == {7: 1}
    log.apply(Command.ROUTE_DEAD_LETTERS, ROUTE, [[1, 1, [8], False]], [7])
    assert log.state.outbox.routed.sequences == {}
