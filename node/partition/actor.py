"""The partition actor: one replica of one partition, and, while its group leads, everything that its clients ask.

    mailbox ──> publishing, readers, consumers ──one proposal a turn──> group ──> apply ──> answers

A turn handles all that waits: what it leads to is proposed together, batches first, then one entry with every
command, so that the leases of new records commit in the same round as the records.

A replica that follows applies, and points whoever asks to the leader; a fetch may do with what is applied here.
What is asked about the present (where the log ends, where something is) is answered when the group has confirmed
that this replica still leads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import trio

from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.dispatch.command_chunks import Waiter
from node.dispatch.dispatcher import Consumers
from node.groups.disk_alarms import replicas_storage
from node.partition.browse import Looking
from node.partition.clock import StampClock
from node.partition.context import PartitionContext
from node.partition.counters import Traffic
from node.partition.delivery_policy import Serving
from node.partition.fetch import Fetch, Locate, Readers, Wholeness
from node.partition.leader import PartitionLeader
from node.partition.log_cleaner import Cleaner
from node.partition.mailbox import (
    Alarm,
    DeadLettered,
    Look,
    SettingsChanged,
    Submit,
    turn_away,
)
from node.partition.movers import Movers
from node.partition.publish import Publishing
from node.partition.queue_lifecycle import Tenure
from node.partition.retention import Retention
from node.partition.settings_barrier import Heeding
from node.partition.subscription_sync import Subscribing
from node.records.cache import RecordSource
from node.records.entries import KIND_COMMANDS
from node.state.machine import PartitionState
from node.structures.incremental_free import discard, discard_all
from plait.wire.errors import InternalError, NotLeader, PlaitError
from replication.group.driver import Group
from replication.machine.interface import Become, Entry, Range, Role, RoleChange, Steps
from replication.runtime.actor import Actor, Promise
from replication.storage.log import GroupLog


class Partition(Actor):
    """One partition's replica on this node."""

    group: Group

    def __init__(self, context: PartitionContext, topic: Topic, number: int, log: GroupLog) -> None:
        super().__init__(context.host, f"{topic.name}/{number}")
        self.topic = topic
        self.number = number
        self.failure: PlaitError | None = NotLeader(f"{self.name} is starting; nothing was done; try again")
        self.settled = trio.Event()  # it is served, or it is known why not
        self._context = context = context.of(self)
        self.leader: PartitionLeader | None = None
        self._follows = False
        """It applies what a leader commits: whoever is content with that may read of it."""
        self.log_clock = StampClock()
        self.state = PartitionState(topic.kind == "queue")
        self.admission = PartitionAdmission(
            limits_of(topic.settings, context.shared()),
            context.pressure,
            context.clock.monotonic_ns(),
            topic.groups[number],
            lambda: replicas_storage(self.group, context.pressure),
        )
        settings = topic.settings if isinstance(topic.settings, QueueSettings) else None
        self.publishing = Publishing(self.name, number, self.state, self.admission, settings)
        self.publishing.features = context.features
        self.readers = Readers(self.name, self.state, log, context.tasks)
        self._read_gate = Wholeness(self.state, lambda: context.end_elsewhere(topic.groups[number]))
        self.consumers = Consumers(self.name, RecordSource(log, context.tasks), context.tasks)
        self.consumers.caught_up = lambda: self.post(Look(), always=True)
        self.looking = Looking(
            self.name,
            self.state,
            log,
            context.tasks,
            lambda: self.log_time_ms(context.clock.monotonic_ns()),
            lambda subscription: context.dead_letter_of(self.topic, subscription),
        )
        self.policy = Serving(topic.settings, context.clock)
        self._settings_barrier = Heeding(context, self.state)
        self.lifecycle = Tenure(topic, number, self.state, context, self.schedule_turn)
        post = partial(self.post, always=True)
        self.movers = Movers(context, topic, number, self.state, log, self._dead_lettered, post)
        self.subscribing = Subscribing(
            context, topic, number, self.state, log, self.consumers, self.publishing.traffic, self._post_or_reject
        )
        self.cleaner = Cleaner(self.name, self.state, log, context, post, self.schedule_turn)
        self.publishing.needs_keys = self.cleaner.go_by(topic.settings)
        self.retention = Retention(context, self.state, log)

    def driven_by(self, group: Group) -> None:
        """See Groups."""
        self.group = group

    def change(self, topic: Topic) -> None:
        """The topic has other settings: they hold from now on."""
        self.topic = topic
        self.policy.go_by(topic.settings)
        self.lifecycle.go_by(topic.settings)
        if isinstance(topic.settings, QueueSettings):
            self.publishing.settings = topic.settings
        self.movers.go_by(topic.settings)
        self.publishing.needs_keys = self.cleaner.go_by(topic.settings)
        self.look_at_limits()
        self.post(SettingsChanged(), always=True)

    def look_at_limits(self) -> None:
        """The cluster's settings may be others: whoever waits for admission may have to wait no longer."""
        limits = limits_of(self.topic.settings, self._context.shared())
        if limits != self.admission.limits:
            self.admission.set_limits(limits, self._context.clock.monotonic_ns())
            if self.admission.waiting:
                self.post(Look(), always=True)

    # the mailbox

    def handle(self, messages: list[Any]) -> None:
        """Act on everything that waits, and propose what it led to."""
        now_ns = self._context.clock.monotonic_ns()
        if self.failure is not None or self.leader is None:
            turn_away(self._read_here(messages, now_ns), self.refusal())
            self._follower_housekeeping(now_ns)
            return
        try:
            self.leader.handle(messages, now_ns)
        except Exception:  # the host fences the replica for it, but nobody else knows these askers any more
            turn_away(messages, InternalError(f"{self.name} failed at this; it may or may not be done"))
            raise

    @property
    def holds_leases(self) -> bool:
        """It serves, and somebody holds records, or its place as a consumer."""
        state, soft = self.state, self.consumers.soft
        leased = (each.window.leased_count for each in state.shared.values())
        return self.leader is not None and any((soft, state.usage.consumers, *leased))

    def refusal(self) -> PlaitError:
        """What somebody is told who asks a replica that does not serve."""
        if self.failure is None or isinstance(self.failure, NotLeader):
            return self._context.whereabouts.refusal(self.name, self.group)
        return self.failure

    def confirmed(self) -> Promise[int]:
        """Resolves when the state shows everything that was committed before this was asked.

        Rejects with NotLeader, and what else a group says to reads.
        """
        answer: Promise[int] = Promise()
        if self.failure is not None:
            answer.reject(self.refusal())
            return answer

        def heard(done: Promise[int]) -> None:
            if done.error is None:
                answer.resolve(done.result())
            else:
                answer.reject(self.refusal() if isinstance(done.error, NotLeader) else done.error)

        self.group.read_index().then(heard)
        return answer

    def when_confirmed(self, message: Fetch | Locate, respond: Callable[[], None]) -> None:
        """Answer when this replica is known to have led when it was asked."""

        def heard(done: Promise[int]) -> None:
            if done.error is not None:
                message.promise.reject(done.error)
            elif (
                self.failure is not None or (leader := self.leader) is None
            ):  # it led then, but waits for nobody any more
                message.promise.reject(self.refusal())
            else:
                try:
                    respond()
                    leader.set_alarm(self._context.clock.monotonic_ns())
                except Exception:  # it is logged where this returns to, and the asker needs an answer
                    message.promise.reject(InternalError(f"{self.name} failed at this; nothing was read"))
                    raise

        self.confirmed().then(heard)

    def _read_here(self, messages: list[Any], now_ns: int) -> list[Any]:
        """Let those read of a replica that follows whom that is enough; the others' messages.

        Not of one that hears of no leader: it may be cut off, and would stay behind for ever.
        """
        for request in self.readers.expired(now_ns):
            self.readers.give_up(request)
        if not self._follows or not self.group.leader_node:
            return messages
        others = []
        for message in messages:
            if isinstance(message, Fetch) and message.nearest and self._read_gate.look(self.publishing.needs_keys):
                self.readers.fetch(message, now_ns)
            else:
                others.append(message)
        return others

    # proposing

    @property
    def traffic(self) -> Traffic:
        """What went through it."""
        traffic = self.publishing.traffic
        traffic.redelivered_records = self.consumers.redelivered_records
        return traffic

    def report_discards(self) -> None:
        """Add newly discarded records to the metrics and the log."""
        self._context.discard_log.report(
            self.topic.name, self.state.discards, self.traffic, leader=self.leader is not None
        )

    def _dead_lettered(self, moved: Range) -> Promise[None]:
        self.publishing.traffic.dead_lettered_records += moved[1] - moved[0] + 1
        message = DeadLettered(moved)
        self.post(message, always=True)
        return message.promise

    # what became of proposals

    def apply(self, entries: Iterable[Entry]) -> None:
        """StateMachine."""
        before = self.state.readable_next
        leader = self.leader
        completed: list[tuple[Waiter, Any]] = []
        for entry in entries:
            results = self.state.apply(entry)
            self.retention.release_pending |= entry.kind == KIND_COMMANDS
            if leader is not None:
                completed.extend(leader.proposals.pop_applied(entry, results))
        if self.state.discards.unreported:
            self.report_discards()
        if leader is not None:
            leader.proposals.notify(completed)
            if self.failure is None:
                leader.after_apply(self.state.readable_next > before)
                return
        if self.state.readable_next > before:
            self.readers.wake()
        if self.retention.release_pending and self.alarm_ns is None and not self.stopped:
            now_ns = self._context.clock.monotonic_ns()
            self.host.alarm(max(now_ns, self.retention.next_release_ns), self, Alarm())

    # time

    # the state machine's other calls

    def snapshot(self) -> Steps[bytes]:
        """StateMachine."""
        return self.state.frozen()

    def restore(self, state: bytes) -> Steps[Become]:
        """StateMachine."""
        return partial(self._become, (yield from PartitionState.restored(state)))

    def _become(self, state: PartitionState) -> None:
        assert self.leader is None, "a leader has everything: nobody sends it a snapshot"
        remains = self.state.become(state)
        discard(remains)  # it is little as a rule
        if remains:
            self._context.tasks.spawn(f"{self.name}/discard", discard_all, remains, self._context.clock)
        self._read_gate.restored()
        self.consumers.rest()  # what was opened of the former state may not be what is kept now
        self.readers.fail(NotLeader(f"{self.name} is behind here; nothing was read; ask its leader"))
        self.retention.release_pending = True

    def live_entries(self) -> Sequence[Range]:
        """StateMachine."""
        return self.state.live_entries()

    def role_changed(self, change: RoleChange) -> None:
        """StateMachine: begin a term with empty soft state, or end all service."""
        change = self._settings_barrier.role_for_now(change, self.group, self.role_changed)
        now_ns = self._context.clock.monotonic_ns()
        if (leader := self.leader) is not None:  # whatever came, that term is over
            self.leader = None
            self.failure = self._why_not(change)
            leader.stop(self.refusal(), now_ns)
        self._follows = change.role is Role.FOLLOWER
        if change.role is Role.LEADER and change.ready:
            self.failure, self.leader = None, PartitionLeader(self, self._context, change.term)
            self.leader.start(now_ns)
        else:
            self.failure = self._why_not(change)
        if change.role is Role.FENCED:
            self.readers.fail(self.refusal())
        self._context.standing(self.group, self.leader is not None)
        if change.ready or change.role is Role.FENCED:
            self.settled.set()

    def _why_not(self, change: RoleChange) -> PlaitError:
        """Why this replica does not serve."""
        if change.role is not Role.FENCED:
            return NotLeader(f"{self.name} is not led here; nothing was done; try again")
        return self._context.whereabouts.refusal(self.name, self.group)

    def close(self, error: PlaitError) -> None:
        """End the partition: everyone who waits is answered with the error."""
        messages, self._mailbox = self._mailbox, []
        self.failure = error
        self.stop()  # first: what those who are told now post in turn is refused, not left lying
        self._settings_barrier.close()
        turn_away(messages, error)
        if self.leader is not None:
            self.leader.stop(error, self._context.clock.monotonic_ns())
        self.readers.fail(error)
        self._context.standing(self.group, False)
        self.group.stop()
        self.settled.set()

    def summary(self) -> dict[str, Any]:
        """Facts for the log."""
        proposed = len(self.leader.proposals.in_flight) if self.leader is not None else 0
        return {"start": self.state.start_offset, "next": self.state.next_offset, "proposed": proposed}

    # Scheduling

    def log_time_ms(self, now_ns: int) -> int:
        return self.log_clock.stamp_ms(now_ns, self._context.clock.wall_ms(), self.state.log_time_ms)

    def schedule_turn(self) -> None:
        """Make sure that `handle` runs soon, even if no request arrives."""
        if not self._scheduled:
            self.post(Look())

    def advance_alarm(self, deadlines_ns: Iterable[int | None], not_before_ns: int = 0) -> None:
        """Move the alarm to the earliest deadline, unless it is already set for an earlier time."""
        earliest = min((deadline for deadline in deadlines_ns if deadline is not None), default=None)
        if earliest is not None and (self.alarm_ns is None or earliest < self.alarm_ns):
            self.host.alarm(max(earliest, not_before_ns), self, Alarm())

    def _follower_housekeeping(self, now_ns: int) -> None:
        """Release unneeded log entries, and set the alarm for the next release or fetch timeout."""
        if self.stopped:
            return
        if self.retention.is_release_due(now_ns):
            self.retention.release(self.group, now_ns)
        release_ns = self.retention.next_release_ns if self.retention.release_pending else None
        self.advance_alarm((release_ns, self.readers.next_deadline_ns))

    def _post_or_reject(self, message: Submit | Locate) -> None:
        self.post(message, always=True)
        if self.stopped:
            message.promise.reject(self.failure or NotLeader(f"{self.name} is closed on this node; try again"))
