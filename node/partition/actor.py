"""The partition actor: one replica of one partition.

Every replica applies committed entries, takes snapshots and serves follower reads. While it leads, it passes its
mailbox to a `PartitionLeader`; otherwise it redirects clients to the leader. A "turn" is one call of `handle`,
which processes every message in the mailbox.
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
    """This node's replica of a partition. Implements `StateMachine` for the partition's Raft group."""

    group: Group

    def __init__(self, context: PartitionContext, topic: Topic, number: int, log: GroupLog) -> None:
        super().__init__(context.host, f"{topic.name}/{number}")
        self.topic = topic
        self.number = number
        self.failure: PlaitError | None = NotLeader(f"{self.name} is starting; nothing was done; try again")
        self.settled = trio.Event()  # set once the replica serves, is fenced or is closed
        self._context = context = context.of(self)
        self.leader: PartitionLeader | None = None
        self._follows = False
        """Whether this replica is a Raft follower, and so may serve follower reads."""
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
        """Bind this replica to its Raft group."""
        self.group = group

    def change(self, topic: Topic) -> None:
        """Apply a changed topic or queue definition."""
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
        """Recompute the admission limits from the topic and cluster settings, and retry waiting publishes."""
        limits = limits_of(self.topic.settings, self._context.shared())
        if limits != self.admission.limits:
            self.admission.set_limits(limits, self._context.clock.monotonic_ns())
            if self.admission.waiting:
                self.post(Look(), always=True)

    # Requests

    def handle(self, messages: list[Any]) -> None:
        """Pass the messages to the leader. A follower serves the fetches it can and rejects all other requests."""
        now_ns = self._context.clock.monotonic_ns()
        if self.failure is not None or self.leader is None:
            turn_away(self._read_here(messages, now_ns), self.refusal())
            self._follower_housekeeping(now_ns)
            return
        try:
            self.leader.handle(messages, now_ns)
        except Exception:  # the host fences the replica, but cannot reject requests that have left the mailbox
            turn_away(
                messages,
                InternalError(f"internal error in {self.name}; the request may or may not have been applied"),
            )
            raise

    @property
    def holds_leases(self) -> bool:
        """Whether this replica leads and has leases or registered consumers."""
        state, soft = self.state, self.consumers.soft
        leased = (each.window.leased_count for each in state.shared.values())
        return self.leader is not None and any((soft, state.usage.consumers, *leased))

    def refusal(self) -> PlaitError:
        """Return the error for a request that this replica cannot serve, with a leader hint if one is known."""
        if self.failure is None or isinstance(self.failure, NotLeader):
            return self._context.whereabouts.refusal(self.name, self.group)
        return self.failure

    def confirmed(self) -> Promise[int]:
        """Start a linearizable read (ReadIndex).

        The promise resolves once everything committed before this call is applied. It rejects with NotLeader or
        another error from `Group.read_index`.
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
        """Call `respond` once ReadIndex has confirmed this replica's leadership; otherwise reject `message`."""

        def heard(done: Promise[int]) -> None:
            if done.error is not None:
                message.promise.reject(done.error)
            elif self.failure is not None or (leader := self.leader) is None:  # stepped down since
                message.promise.reject(self.refusal())
            else:
                try:
                    respond()
                    leader.set_alarm(self._context.clock.monotonic_ns())
                except Exception:  # the promise's callback runner logs the exception
                    message.promise.reject(InternalError(f"internal error in {self.name}; nothing was read"))
                    raise

        self.confirmed().then(heard)

    def _read_here(self, messages: list[Any], now_ns: int) -> list[Any]:
        """Serve the fetches that allow follower reads, and return the remaining messages.

        A follower without a known leader serves none: it may be partitioned from the cluster and stale
        indefinitely.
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
        """This partition's traffic counters."""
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

    # StateMachine interface

    def apply(self, entries: Iterable[Entry]) -> None:
        """Apply committed entries, then complete the requests that were waiting for them."""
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

    def snapshot(self) -> Steps[bytes]:
        return self.state.frozen()

    def restore(self, state: bytes) -> Steps[Become]:
        return partial(self._become, (yield from PartitionState.restored(state)))

    def _become(self, state: PartitionState) -> None:
        assert self.leader is None, "a leader never receives a snapshot"
        remains = self.state.become(state)
        discard(remains)  # usually frees everything at once
        if remains:
            self._context.tasks.spawn(f"{self.name}/discard", discard_all, remains, self._context.clock)
        self._read_gate.restored()
        self.consumers.rest()  # cached batches may not match the restored state
        self.readers.fail(NotLeader(f"this replica of {self.name} is behind; fetch from the leader"))
        self.retention.release_pending = True

    def live_entries(self) -> Sequence[Range]:
        return self.state.live_entries()

    def role_changed(self, change: RoleChange) -> None:
        """End the current leadership, if any, and start a new one if this replica is now a ready leader."""
        change = self._settings_barrier.role_for_now(change, self.group, self.role_changed)
        now_ns = self._context.clock.monotonic_ns()
        if (leader := self.leader) is not None:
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
        if change.role is not Role.FENCED:
            return NotLeader(f"this node is not the leader of {self.name}; nothing was done; try again")
        return self._context.whereabouts.refusal(self.name, self.group)

    def close(self, error: PlaitError) -> None:
        """Stop the replica and fail every pending request with `error`."""
        messages, self._mailbox = self._mailbox, []
        self.failure = error
        self.stop()  # first, so that messages posted by the rejection callbacks are refused
        self._settings_barrier.close()
        turn_away(messages, error)
        if self.leader is not None:
            self.leader.stop(error, self._context.clock.monotonic_ns())
        self.readers.fail(error)
        self._context.standing(self.group, False)
        self.group.stop()
        self.settled.set()

    def summary(self) -> dict[str, Any]:
        """Return the fields to log if this actor fails."""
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
