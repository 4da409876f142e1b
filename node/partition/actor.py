"""The partition actor: one replica of one partition.

Every replica applies committed entries, takes snapshots and serves follower reads. While it leads, it passes its
mailbox to a `PartitionLeader`; otherwise it redirects clients to the leader. A "turn" is one call of `handle`,
which processes every message in the mailbox.

- A replica is "fenced" when it has been taken out of service after an error.
- "Log time" is the clock of replicated deadlines, which follows wall time without jumping (log_clock.py).
- `retention.release_pending` is set when some log entries may no longer be needed. Storage is then told which ones
  it can free.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property, partial
from typing import Any

import trio

from cluster.admission.limit_log import LimitLog
from cluster.admission.limits import Storage
from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import has_dead_letter_target, stamps_append_time
from node.clock.cluster_clock import STEP_MS
from node.dispatch.command_chunks import Waiter
from node.dispatch.dispatcher import Dispatcher
from node.partition.backup.importer import Importer
from node.partition.backup.saved_state import Committed, SavedState, save_partition
from node.partition.browse.browser import Browser
from node.partition.consuming.delivery_policy import DeliveryPolicy
from node.partition.consuming.queue_lifecycle import QueueLifecycle
from node.partition.consuming.subscription_sync import SubscriptionSync
from node.partition.context import PartitionContext
from node.partition.counters import TrafficCounters
from node.partition.dead_letters.movers import Movers
from node.partition.handover import PartitionNote
from node.partition.jobs.requests import JobRequests
from node.partition.leader import PROPOSING_MESSAGES, PartitionLeader
from node.partition.length_limit import admission_limits, length_limit_of
from node.partition.log_clock import LogClock
from node.partition.mailbox import Alarm, DeadLettered, Exclusive, Poll, SettingsChanged, Submit, reject_all
from node.partition.mirror import MirroredPartition
from node.partition.publish import Publish, PublishHandler
from node.partition.reading.fetch import Fetch, FetchHandler, FollowerReadGate, Locate
from node.partition.reading.follower_lag import LagCheck, readable_followers
from node.partition.redis.stream_group_reads import StreamGroupReads
from node.partition.redis.stream_reader import StreamReader
from node.partition.retention.compaction import LogCleaner
from node.partition.retention.topic_retention import Retention
from node.partition.settings_barrier import SettingsBarrier
from node.partition.stream_runs import StreamRuns
from node.partition.time_correction import correct_time
from node.raft_groups.disk_alarms import quorum_disk_pressure
from node.records.cache import RecordCache
from node.records.delivery_options import is_fifo_queue
from node.records.entries import KIND_COMMANDS
from node.records.tiered_log import FixedTier, TieredLog
from node.state.machine import PartitionState
from node.structures.incremental_free import free_all, free_chunk
from node.structures.shared_event import set_and_share
from plait.wire.errors import InternalError, NotLeader, PlaitError
from replication.group.driver import Group
from replication.machine.interface import Entry, Range, RestoreCallback, Role, RoleChange, Steps
from replication.runtime.actor import Actor
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog


class Partition(Actor):
    """This node's replica of a partition. Implements `StateMachine` for the partition's Raft group."""

    group: Group

    def __init__(self, context: PartitionContext, topic: Topic, number: int, log: GroupLog) -> None:
        super().__init__(context.scheduler, f"{topic.name}/{number}")
        self.topic = topic
        self.number = number
        self.failure: PlaitError | None = NotLeader(f"{self.name} is starting; nothing was done; try again")
        """Why this replica does not serve as the leader, or None while it does. It is set on every follower."""
        self.settled = trio.Event()  # set once the replica serves, is fenced or is closed
        context = context.for_partition(self)
        self._context = context
        self.log = log
        self.leader: PartitionLeader | None = None
        self._is_follower = False
        """Whether this replica is a Raft follower, and so may serve follower reads."""
        self.log_clock = LogClock()
        # The index of a pending entry that corrects the log time. The leader role resumes once it is applied.
        self._correction_index = 0
        self.state = PartitionState(topic.kind == "queue")
        log.first_needed = self.state.first_needed
        # A topic's old records may be only in the archive, from which a TieredLog reads them.
        records = log if self.state.is_queue else TieredLog(log, self.state, context.archive)
        self._records = records
        self.limits = LimitLog(context.pressure.limits_reached, context.clock.monotonic_ns)
        self.admission = PartitionAdmission(
            limits_of(topic.settings, context.cluster_settings()),
            context.pressure,
            context.clock.monotonic_ns(),
            topic.groups[number],
            self._quorum_disk_pressure,
        )
        self.publishes = PublishHandler(self.name, number, self.state, self.admission, topic.settings)
        self.publishes.on_refused = self.limits.refused
        self.publishes.read_index = self.read_index
        self.publishes.has_spare_memory = context.has_spare_memory
        self.publishes.features = context.features
        self.publishes.cluster_is_restoring = context.is_restoring
        self.publishes.is_loading = topic.is_loading
        self.fetches = FetchHandler(self.name, self.state, records, context.tasks)
        self._read_gate: FollowerReadGate | None = None
        self.dispatcher = Dispatcher(self.name, RecordCache(records, context.tasks), context.tasks)
        self.dispatcher.tiered = records if isinstance(records, TieredLog) else None
        self.dispatcher.on_caught_up = self._poll
        self.dispatcher.allows_large_windows = context.allows_large_windows
        self.dispatcher.on_window_full = context.count_full_window
        self.policy = DeliveryPolicy(topic.settings)
        self._settings_barrier = SettingsBarrier(context, self.state)
        self.lifecycle = QueueLifecycle(topic, number, self.state, context, self.schedule_turn, self.dispatcher)
        post = self._post_always
        self.movers = Movers(context, topic, number, self.state, log, post, self.publishes.traffic)
        self.cleaner: LogCleaner | None = None  # only a topic is compacted
        if not self.state.is_queue:
            self.cleaner = LogCleaner(self.name, self.state, records, context, post, self.schedule_turn)
            is_compacted = self.cleaner.apply_settings(topic.settings)
            self.publishes.needs_keys = is_compacted
        self.publishes.is_fifo = is_fifo_queue(topic.name, topic.settings)
        self.publishes.stamps_append_time = stamps_append_time(topic.settings)
        self.retention = Retention(self.state, log)
        self._stream_runs: StreamRuns | None = None
        self._jobs: JobRequests | None = None
        self.tasks = context.tasks
        self.publishes.length.credit = self._amqp_credit
        self.publishes.may_drop_from = context.dead_letters_may_be_dropped
        self.update_limits()

    # Most partitions never need these helpers, and a node can have 100,000 partitions.

    @cached_property
    def stream(self) -> StreamReader:
        return StreamReader(self, self._records, self.tasks, self._context.stream_cache)

    @cached_property
    def group_reads(self) -> StreamGroupReads:
        return StreamGroupReads(
            self.state, self.stream, self.post_or_reject, self._log_now_ms, self._context, self.limits
        )

    @property
    def stream_runs(self) -> StreamRuns:
        if self._stream_runs is None:
            self._stream_runs = StreamRuns(self, self._log_with_current_tier)
        return self._stream_runs

    @property
    def jobs(self) -> JobRequests:
        if self._jobs is None:
            self._jobs = JobRequests(self, self._context)
        return self._jobs

    def _log_with_current_tier(self) -> TieredLog:
        return TieredLog(self.log, FixedTier(self.state.tier), self._context.archive)

    @cached_property
    def browser(self) -> Browser:
        return Browser(
            self.name,
            self.state,
            self._records,
            self.tasks,
            self._log_now_ms,
            lambda subscription: self._context.dead_letter_of(self.topic, subscription),
            lambda subscription: self.subscription_sync.filter_of(subscription),
        )

    def save(self, committed: Committed) -> SavedState:
        return save_partition(self.state, self.log, self._context, committed)

    @cached_property
    def importer(self) -> Importer:
        return Importer(self, self._context)

    @cached_property
    def mirror(self) -> MirroredPartition:
        return MirroredPartition(self, self._context)

    @cached_property
    def subscription_sync(self) -> SubscriptionSync:
        return SubscriptionSync(
            self._context,
            self.topic,
            self.number,
            self.state,
            self._records,
            self.dispatcher,
            self.publishes.traffic,
            self.post_or_reject,
        )

    def _quorum_disk_pressure(self) -> Storage:
        return quorum_disk_pressure(self.group, self._context.pressure)

    def _amqp_credit(self) -> int:
        return self.policy.amqp_credit(self.dispatcher)

    def find_unread(self) -> Promise[int | None]:
        return self._context.find_unread(self.topic)

    def driven_by(self, group: Group) -> None:
        self.group = group
        group.predecessor = self

    def apply_settings(self, topic: Topic) -> None:
        self.topic = topic
        if has_dead_letter_target(topic.settings):
            # An exclusive queue may defer its disk syncs, because a crash deletes it anyway. Dead letters outlive
            # the queue, so from now on every append waits for its sync.
            self.log.defers = False
        self.policy.apply_settings(topic.settings)
        self.lifecycle.apply_settings(topic)
        self.publishes.is_loading = topic.is_loading
        self.publishes.settings = topic.settings
        self.publishes.is_fifo = is_fifo_queue(topic.name, topic.settings)
        self.movers.apply_settings(topic.settings)
        if self.cleaner is not None:
            is_compacted = self.cleaner.apply_settings(topic.settings)
            self.publishes.needs_keys = is_compacted
        self.publishes.stamps_append_time = stamps_append_time(topic.settings)
        self.update_limits()
        self.post(SettingsChanged(), always=True)

    def update_limits(self) -> None:
        """Recompute the admission limits from the topic and cluster settings, and retry waiting publishes."""
        if self.leader is not None:
            self.leader.upgrade_priorities()
        length = length_limit_of(self.topic.settings)
        self.publishes.length.limit = length
        limits = admission_limits(limits_of(self.topic.settings, self._context.cluster_settings()), length)
        if limits != self.admission.limits:
            self.admission.set_limits(limits, self._context.clock.monotonic_ns())
            if self.admission.waiting:
                self._poll()

    # Requests

    def handle(self, messages: list[Any]) -> None:
        """Pass the messages to the leader. A follower serves the fetches it can and rejects all other requests."""
        now_ns = self._context.clock.monotonic_ns()
        log_time_ms = 0
        if self.leader is not None and self.failure is None:
            wall_ms = self._context.clock.wall_ms()
            log_time_ms = self.log_clock.log_time_ms(now_ns, wall_ms, self.state.log_time_ms)
            # If the log time is far from the wall time, it may need a correction. If it was set back earlier
            # (`rewound`), that may have to be undone.
            may_need_correction = self.state.rewound is not None or abs(log_time_ms - wall_ms) > STEP_MS
            if may_need_correction:
                # `correct_time` returns 0 if it proposes no entry. Otherwise it calls `role_changed` with
                # ready=False, which clears `self.leader`, and then returns the entry's index. `apply` resumes the
                # leader role at that index.
                self._correction_index = correct_time(self, self.leader.proposals, self._context, now_ns)
                log_time_ms = self.log_time_ms(now_ns)
        if self.failure is not None or self.leader is None:
            reject_all(self._serve_follower_reads(messages, now_ns), self.refusal())
            self._follower_housekeeping(now_ns)
            return
        try:
            self.leader.handle(messages, now_ns, log_time_ms)
        except Exception:  # the host fences the replica, but cannot reject requests that have left the mailbox
            reject_all(
                messages,
                InternalError(f"internal error in {self.name}; the request may or may not have been applied"),
            )
            raise

    @property
    def holds_leases(self) -> bool:
        """Whether this replica is the leader and has unacknowledged deliveries or registered consumers.

        `dispatcher.soft` has the leases that exist only in the leader's memory.
        """
        if self.leader is None:
            return False
        if self.dispatcher.soft or self.state.usage.consumers:
            return True
        return any(shared.window.leased_count for shared in self.state.shared.values())

    def refusal(self) -> PlaitError:
        """Return the error for a request that this replica cannot serve, with a leader hint if one is known."""
        if self.failure is None or isinstance(self.failure, NotLeader):
            return self._context.leader_hints.refusal(self.name, self.group)
        return self.failure

    @property
    def is_current(self) -> bool:
        """Whether this replica can answer a read without `read_index`."""
        return self.failure is None and self.group.is_current

    def read_index(self) -> Promise[int]:
        """Start a linearizable read (ReadIndex).

        The promise resolves once everything committed before this call is applied. It rejects with NotLeader or
        another error from `Group.read_index`.
        """
        promise: Promise[int] = Promise()
        if self.failure is not None:
            promise.reject(self.refusal())
            return promise

        def on_result(done: Promise[int]) -> None:
            if done.error is None:
                promise.resolve(done.result())
            else:
                promise.reject(self.refusal() if isinstance(done.error, NotLeader) else done.error)

        self.group.read_index().then(on_result)
        return promise

    def when_confirmed(self, message: Fetch | Locate, respond: Callable[[], None]) -> None:
        """Call `respond` once ReadIndex has confirmed this replica's leadership; otherwise reject `message`."""

        def on_result(done: Promise[int]) -> None:
            leader = self.leader
            if done.error is not None:
                message.promise.reject(done.error)
            elif self.failure is not None or leader is None:  # this replica has stepped down meanwhile
                message.promise.reject(self.refusal())
            else:
                try:
                    respond()
                    leader.set_alarm(self._context.clock.monotonic_ns())
                except Exception:  # the promise's callback runner logs the exception
                    message.promise.reject(InternalError(f"internal error in {self.name}; nothing was read"))
                    raise

        self.read_index().then(on_result)

    def _serve_follower_reads(self, messages: list[Any], now_ns: int) -> list[Any]:
        """Serve the fetches that allow follower reads (`nearest`), and return the remaining messages."""
        for request in self.fetches.pop_expired(now_ns):
            self.fetches.time_out(request)
        others = []
        for message in messages:
            if isinstance(message, Fetch) and message.nearest and self.allows_follower_reads():
                self.fetches.fetch(message, now_ns)
            else:
                others.append(message)
        return others

    def readable_followers(self) -> list[int]:
        return readable_followers(self.group, self._context.is_healthy)

    def is_current_follower(self) -> bool:
        """Return whether this replica is a follower that is recent enough to serve reads.

        A follower without a known leader is not: it may be cut off from the cluster, and stale indefinitely.
        """
        if self.stopped or not self._is_follower or not self.group.leader_node or self.group.needs_snapshot:
            return False
        return not self._lag_check.lags(self._context.clock.monotonic_ns())

    @cached_property
    def _lag_check(self) -> LagCheck:
        ask = partial(self._context.may_serve_readers, self.group.group)
        return LagCheck(self.group, ask, self._send_readers_to_leader)

    def _send_readers_to_leader(self) -> None:
        if self.leader is None:
            self.fetches.fail(NotLeader(f"this replica of {self.name} is behind; fetch from the leader"))

    def allows_follower_reads(self) -> bool:
        if not self.is_current_follower():
            return False
        if self._read_gate is None:
            self._read_gate = FollowerReadGate(
                self.state, partial(self._context.leader_end_offset, self.group.group)
            )
        is_compacted = self.publishes.needs_keys  # only a compacted topic requires keys
        return self._read_gate.is_open(is_compacted)

    @property
    def traffic(self) -> TrafficCounters:
        traffic = self.publishes.traffic
        traffic.redelivered_records = self.dispatcher.redelivered_records
        return traffic

    def report_discards(self) -> None:
        """Report records removed without an acknowledgement since the last call, in metrics and log lines."""
        self._context.discard_log.report(
            self.topic.name, self.state.discards, self.traffic, leader=self.leader is not None
        )

    # Predecessor interface

    def hold_requests(self) -> None:
        if self.leader is not None:
            self.leader.hold_requests()

    def is_drained(self) -> bool:
        return self.leader is None or self.leader.is_drained()

    def handover_note(self) -> bytes:
        note = None if self.leader is None else self.leader.handover_note()
        return b"" if note is None else note.encode()

    def resume_requests(self) -> None:
        if self.leader is not None:
            self.leader.resume_requests()

    # StateMachine interface

    def apply(self, entries: Iterable[Entry]) -> None:
        """Apply committed entries, then complete the requests that were waiting for them."""
        stable_before = self.state.last_stable_offset
        next_before = self.state.next_offset
        leader = self.leader
        removed_before = self.state.start_offset + self.state.compaction.removed_records
        completed: list[tuple[Waiter, Any]] = []
        is_log_time_corrected = False
        for entry in entries:
            if self._context.tap is not None:  # a hook for the test controls
                self._context.tap.before_apply(self.topic, self.number, entry, self.state.transactions)
            results = self.state.apply(entry)
            if entry.kind == KIND_COMMANDS:
                self.retention.release_pending = True
            if leader is not None:
                completed.extend(leader.proposals.pop_applied(entry, results))
            elif entry.index == self._correction_index:
                is_log_time_corrected = True
        removed = self.state.start_offset + self.state.compaction.removed_records
        if removed != removed_before and not self.state.is_queue:  # a Redis batch can trim and delete
            self.retention.release_pending = True
        if self.state.imported.is_active:
            self.importer.decode_ahead()
        if self.state.discards.unreported:
            self.report_discards()
        has_new_records = self.state.next_offset != next_before or self.state.last_stable_offset != stable_before
        if leader is not None:
            leader.proposals.notify(completed)
            # `notify` runs callbacks, which can stop this `PartitionLeader`, or start a new one as a finished
            # import does.
            if self.failure is None and self.leader is leader:
                leader.after_apply(has_new_records)
                length = self.publishes.length
                # If the queue is now over its length limit, the next turn evicts its oldest messages.
                if length.limit is not None and length.must_evict(self.publishes.leasable_next):
                    self.schedule_turn()
                return

        # The rest is for a replica that was not leading, or whose leadership ended during this call.
        if is_log_time_corrected:  # resume the leader role, which the correction had suspended
            self.role_changed(RoleChange(self.publishes.term, Role.LEADER, ready=True))
        if has_new_records:
            self.fetches.wake()
        # Schedule the freeing of disk space. The timer may still be set days ahead, from when this replica led.
        if self.retention.release_pending and not self.stopped:
            self.advance_alarm((self.retention.next_release_ns,))

    def snapshot(self) -> Steps[bytes]:
        return self.state.frozen()

    def restore(self, state: bytes) -> Steps[RestoreCallback]:
        restored = yield from PartitionState.restored(state)
        return partial(self._install_state, restored)

    def _install_state(self, state: PartitionState) -> None:
        assert self.leader is None, "a leader never receives a snapshot"
        garbage = self.state.adopt(state)
        free_chunk(garbage)  # usually frees everything at once
        if garbage:
            self._context.tasks.spawn(f"{self.name}/discard", free_all, garbage, self._context.clock)
        if self._read_gate is not None:
            self._read_gate.reset()
        self.dispatcher.clear_cache()  # cached batches may not match the restored state
        self._send_readers_to_leader()
        self.retention.release_pending = True
        self.schedule_turn()

    def live_entries(self) -> Sequence[Range]:
        """Return the offsets that storage must keep: those that the state or a reply needs."""
        live = self.state.live_entries()
        if self._stream_runs is not None:
            live = self._stream_runs.with_pinned(live)
        return live

    def role_changed(self, change: RoleChange) -> None:
        """End the current leadership, if any, and start a new one if this replica is now a ready leader."""
        # A leader is not ready while this node's metadata is behind. The barrier calls back once it has caught up.
        change = self._settings_barrier.effective_role(change, self.group, self.role_changed)
        now_ns = self._context.clock.monotonic_ns()
        self._correction_index = 0
        if (leader := self.leader) is not None:
            self.leader = None
            self.failure = self._not_serving_error(change)
            leader.stop(self.refusal(), now_ns)
            self._wake_job_waiters()
        self._is_follower = change.role is Role.FOLLOWER
        if change.role is Role.LEADER and change.ready:
            self.leader = PartitionLeader(self, self._context, change.term)
            self.failure = None
            self.leader.start(now_ns, PartitionNote.decode(change.handover_note))
        else:
            self.failure = self._not_serving_error(change)
        if change.role is Role.FENCED:
            self.fetches.fail(self.refusal())
        self._context.on_leadership(self.group, self.leader is not None)
        if change.ready or change.role is Role.FENCED:
            # Set the event, and replace it with a shared one that is already set, to save memory.
            self.settled = set_and_share(self.settled)

    def _wake_job_waiters(self) -> None:
        if self._jobs is not None:
            self._jobs.waiters.wake_all()

    def _not_serving_error(self, change: RoleChange) -> PlaitError:
        """Return the value for `failure`.

        Normally it is a NotLeader placeholder, which `refusal` replaces with one that names the current leader.
        For a fenced replica, `leader_hints` builds an error with the cause: a NotLeader too, or Unavailable or
        StorageDamaged if no other replica could serve. `refusal` returns those last two as they are.
        """
        if change.role is not Role.FENCED:
            return NotLeader(f"this node is not the leader of {self.name}; nothing was done; try again")
        return self._context.leader_hints.refusal(self.name, self.group)

    def close(self, error: PlaitError) -> None:
        """Stop the replica and fail every pending request with `error`."""
        messages = self._mailbox
        self._mailbox = []
        self.failure = error
        self.stop()  # first, so that messages posted by the rejection callbacks are refused
        self._settings_barrier.close()
        reject_all(messages, error)
        if self.leader is not None:
            self.leader.stop(error, self._context.clock.monotonic_ns())
        self._wake_job_waiters()
        self.fetches.fail(error)
        self._context.on_leadership(self.group, False)
        self.group.stop()
        self.settled.set()

    def summary(self) -> dict[str, Any]:
        """Return the fields to log if this actor fails."""
        proposed = len(self.leader.proposals.in_flight) if self.leader is not None else 0
        return {"start": self.state.start_offset, "next": self.state.next_offset, "proposed": proposed}

    # Scheduling

    def log_time_ms(self, now_ns: int) -> int:
        return self.log_clock.log_time_ms(now_ns, self._context.clock.wall_ms(), self.state.log_time_ms)

    def _log_now_ms(self) -> int:
        return self.log_time_ms(self._context.clock.monotonic_ns())

    def wall_ms(self) -> int:
        return self._context.clock.wall_ms()

    def schedule_turn(self) -> None:
        """Make sure that `handle` runs soon and reviews every deadline, even if no request arrives."""
        # A turn with only PROPOSING_MESSAGES takes a fast path, which skips that review. So add a Poll, unless the
        # mailbox already ends with a message of another type.
        if not self._mailbox or type(self._mailbox[-1]) in PROPOSING_MESSAGES:
            self._poll()

    def _poll(self) -> None:
        self.post(Poll(), always=True)

    def _post_always(self, message: Submit | DeadLettered) -> None:
        self.post(message, always=True)

    def put_back(self, messages: list[Any]) -> None:
        """Return messages to the front of the mailbox, and have every timer checked after them."""
        self._mailbox = [*messages, *self._mailbox]
        self.post(Alarm(), always=True)

    def advance_alarm(self, deadlines_ns: Sequence[int | None], not_before_ns: int = 0) -> None:
        """Set the partition's timer to the earliest deadline, unless it is already set to fire sooner."""
        earliest = self.alarm_ns
        for deadline in deadlines_ns:
            if deadline is not None and (earliest is None or deadline < earliest):
                earliest = deadline
        if earliest is not None and earliest != self.alarm_ns:
            self.scheduler.alarm(max(earliest, not_before_ns), self, Alarm())

    def _follower_housekeeping(self, now_ns: int) -> None:
        """Let storage reclaim unneeded log entries, and set the timer for the next cleanup or fetch timeout."""
        if self.stopped:
            return
        if self.retention.is_release_due(now_ns):
            self.retention.release(self.group, now_ns)
        release_ns = self.retention.next_release_ns if self.retention.release_pending else None
        self.advance_alarm((release_ns, self.fetches.next_deadline_ns))

    def post_or_reject(self, message: Submit | Locate | Publish | Exclusive) -> None:
        self.post(message, always=True)
        if self.stopped:
            message.promise.reject(self.failure or NotLeader(f"{self.name} is closed on this node; try again"))
