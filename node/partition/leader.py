"""The leader role of a partition: turns publishes, consumer requests and timers into Raft proposals.

Begin with `handle`, which is one "turn": it takes all waiting requests, leases records to consumers, and proposes
the resulting log entries together. Times in `_ms` are log time, the clock that log entries carry. Times in `_ns`
are this node's monotonic clock.

A consumer holds each delivered record under a lease, which is normally a command in the log. A "soft" lease exists
only in the leader's memory, which saves a log write. It is "made durable" by writing it to the log. Before it
delivers under a soft lease, the leader confirms with ReadIndex that it still leads.

Rule: retention deletes nothing by age while the topic is being restored, or during the grace period that protects
older records after a forward jump of the clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Protocol

from cluster.admission.outcomes import Evict
from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings, Settings
from node.delivery.lease_owners import connection_of, is_connection, is_node_owner
from node.delivery.record_state import EXCUSED
from node.delivery.subscription import Settled, SharedSubscription
from node.dispatch.command_chunks import Waiter, combine_results, ignore_result
from node.dispatch.consumer import UNRANKED
from node.dispatch.dispatcher import Dispatcher
from node.migrations.priorities import needs_upgrade, upgrade_priorities
from node.partition.consuming.ack_delay import AckDelay
from node.partition.consuming.delivery_policy import DeliveryPolicy
from node.partition.consuming.lease_expiry import LeaseExpiry
from node.partition.consuming.orphaned_leases import OrphanedLeases
from node.partition.consuming.pull_receive import CancelReceive, Receive, ReceiveHandler
from node.partition.consuming.queue_lifecycle import QueueLifecycle
from node.partition.consuming.subscription_sync import SubscriptionSync
from node.partition.consuming.tenant_scan import TenantScans
from node.partition.context import PartitionContext
from node.partition.dead_letters.movers import Movers
from node.partition.handover import AwaitedConsumers, HeldForOne, HeldRequests, PartitionNote
from node.partition.jobs.batches import HeldJobs
from node.partition.jobs.outcomes import with_outcomes
from node.partition.jobs.retention import JobRetention
from node.partition.log_clock import LogClock
from node.partition.mailbox import (
    Alarm,
    Attach,
    ClientGone,
    ClientsGone,
    ConsumersGone,
    DeadLettered,
    Detach,
    Exclusive,
    NodesChanged,
    PeerDown,
    Poll,
    SettingsChanged,
    Submit,
    SubscriptionsChanged,
    reject_all,
)
from node.partition.proposal_queue import ProposalQueue
from node.partition.publish import Publish, PublishHandler, eviction_command
from node.partition.reading.fetch import Fetch, FetchHandler, Locate
from node.partition.retention.compaction import LogCleaner
from node.partition.retention.queue_retention import QueueRetention
from node.partition.retention.topic_retention import Retention
from node.partition.settings_barrier import configure_commands
from node.raft_groups.final_answers import refuse
from node.state.commands import dead_letters
from node.state.commands import leases as lease_commands
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from plait.wire.errors import PlaitError, Unavailable
from replication.group.driver import Group
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise, rejected
from replication.storage.log import GroupLog

PROPOSING_MESSAGES = (Publish, Submit)
"""Messages that only propose log entries, and so change no replicated state during their turn. A turn with only
these need not recompute most timers.
"""


class LeaderReplica(Protocol):
    """The parts of `Partition` that `PartitionLeader` uses. Unlike the leader object, they outlive a Raft term."""

    name: str
    number: int
    topic: Topic
    group: Group
    log: GroupLog
    state: PartitionState
    log_clock: LogClock
    admission: PartitionAdmission
    publishes: PublishHandler
    fetches: FetchHandler
    dispatcher: Dispatcher
    policy: DeliveryPolicy
    lifecycle: QueueLifecycle
    movers: Movers
    cleaner: LogCleaner | None
    retention: Retention

    @property
    def subscription_sync(self) -> SubscriptionSync: ...
    def log_time_ms(self, now_ns: int) -> int: ...
    def read_index(self) -> Promise[int]: ...
    def refusal(self) -> PlaitError: ...
    def when_confirmed(self, message: Fetch | Locate, respond: Callable[[], None]) -> None: ...
    def schedule_turn(self) -> None: ...
    def post_or_reject(self, message: Submit) -> None: ...
    def put_back(self, messages: list[Any]) -> None: ...
    def advance_alarm(self, deadlines_ns: Sequence[int | None], not_before_ns: int = 0) -> None: ...


class PartitionLeader:
    """Serves a partition's clients for one Raft term."""

    __slots__ = (
        "_ack_delay",
        "_context",
        "_dispatcher",
        "_expiry",
        "_fetches",
        "_has_offered_all",
        "_held",
        "_held_jobs",
        "_is_upgrading",
        "_job_retention",
        "_lifecycle",
        "_orphans",
        "_policy",
        "_publishes",
        "_queue_retention",
        "_receives",
        "_replica",
        "_retention",
        "_state",
        "_stopped",
        "_term",
        "proposals",
        "tenant_scans",
    )

    def __init__(self, replica: LeaderReplica, context: PartitionContext, term: int) -> None:
        self._replica = replica
        self._context = context
        self._term = term
        self._stopped = False
        self._is_upgrading = False
        state = replica.state
        self._state = state
        self._publishes = replica.publishes
        self._publishes.evict = self._evict
        self._publishes.term = term
        self._fetches = replica.fetches
        dispatcher = replica.dispatcher
        self._dispatcher = dispatcher
        self._policy = replica.policy
        self._lifecycle = replica.lifecycle
        self._retention = replica.retention
        self.proposals = ProposalQueue(replica.name, term, context, state, replica.publishes, dispatcher.soft)
        self._expiry = LeaseExpiry(
            context,
            state,
            dispatcher,
            self.proposals,
            self._partition_count,
            self._request_housekeeping,
            self._publishes.awaits_eviction,
        )
        self._queue_retention = QueueRetention(state, self.proposals, self._settings)
        self._orphans = OrphanedLeases(state, context.is_up, context.has_exited)
        self._receives: ReceiveHandler | None = None  # created by the first pull receive
        self._ack_delay = AckDelay()
        self._held_jobs: HeldJobs | None = None  # created for the first callback of a batch
        self._job_retention: JobRetention | None = None  # created for the first job
        self.tenant_scans: TenantScans | None = None  # created for the first fair subscription
        self._held: HeldRequests | None = None  # set during a handover, on both leaders, and for an `Exclusive`
        self._has_offered_all = False  # whether a predecessor has offered its last records to its consumers

    def _partition_count(self) -> int:
        return len(self._replica.topic.groups)

    def _settings(self) -> Settings:
        return self._replica.topic.settings

    def _receive_handler(self) -> ReceiveHandler:
        if self._receives is None:
            schedule_turn = self._replica.schedule_turn
            self._receives = ReceiveHandler(
                self._state, self._dispatcher, self._policy, self._lifecycle, self.proposals, schedule_turn
            )
        return self._receives

    def start(self, now_ns: int, note: PartitionNote | None) -> None:
        """Reset the replica's leader-side state, start its background tasks and queue the first commands."""
        replica = self._replica
        replica.log_clock.reset()
        self._publishes.begin_term(replica.log_time_ms(now_ns))
        self._retention.postpone_release(now_ns)
        self._configure()
        self._lifecycle.set_term(self._term, self._publishes.log_time_ms, alone=self._context.alone())
        self._lifecycle.poll()
        self._expiry.release_dead_nodes()
        self._policy.update_rate_limits(replica, self._context)
        if note is None:
            self._expiry.release_share_owners()
        else:
            self._take_over(note, now_ns)
        self._orphans.check(self._publishes.log_time_ms)
        self._set_task_term(self._term)
        self.upgrade_priorities()
        self._poll_tenants()
        self._poll_jobs()
        replica.schedule_turn()

    def stop(self, error: PlaitError, now_ns: int) -> None:
        """Fail every pending request, detach all consumers and tell the background tasks to stop."""
        self._stopped = True
        self._policy.awaits_priorities = False
        self._policy.limiter = None
        self._publishes.reset(error, now_ns)
        self.proposals.fail(error)
        if self._held is not None:
            reject_all(self._held.messages, error)
        if isinstance(self._held, HeldForOne):
            self._held.request.promise.reject(error)
        self._fetches.fail(error)
        self._dispatcher.fail(error)
        self._lifecycle.set_term(term=0, log_time_ms=0, alone=True)  # here and below, term 0 means "stop"
        self._set_task_term(0)
        if self.tenant_scans is not None:
            self.tenant_scans.stop()
        if self._held_jobs is not None:
            self._held_jobs.is_stopped = True

    def _poll_jobs(self) -> None:
        jobs = self._state.jobs
        if jobs is None:
            return
        if self._job_retention is None:
            self._job_retention = JobRetention(self.proposals)
        if jobs.held:
            if self._held_jobs is None:
                self._held_jobs = HeldJobs(self._replica.name, self._state, self._context, self._post_command)
            self._held_jobs.poll(jobs.held)

    def _post_command(self, command: list[Any]) -> Promise[Any]:
        message = Submit(command)
        self._replica.post_or_reject(message)
        return message.promise

    def _poll_tenants(self) -> None:
        """Find out each new record's tenant, for the "fair" subscriptions, in which tenants take turns.

        If there turns out to be no such subscription, `may_be_fair` is cleared, and `after_apply` stops calling.
        """
        if self.tenant_scans is None:
            replica = self._replica
            log = self._dispatcher.tiered or replica.log
            self.tenant_scans = TenantScans(
                self._state, log, self._dispatcher.read_cost_us, self._context, replica.schedule_turn
            )
        self.tenant_scans.poll()
        self._policy.update_rate_limits(self._replica, self._context)
        self._state.may_be_fair = bool(self.tenant_scans.by_subscription)
        if not self._state.may_be_fair:
            self.tenant_scans = None

    def _set_task_term(self, term: int) -> None:
        replica = self._replica
        replica.movers.set_term(term)
        if not self._state.is_queue:
            replica.subscription_sync.set_term(term)
        if replica.cleaner is not None:
            replica.cleaner.set_term(term)

    def upgrade_priorities(self) -> None:
        """Restore the AMQP priorities that old releases scaled down, if any. Deliveries wait meanwhile."""
        replica = self._replica
        context = self._context
        state = self._state
        settings = self._settings()
        if self._is_upgrading or not isinstance(settings, QueueSettings):
            return

        def is_wanted() -> bool:
            return not self._stopped and needs_upgrade(state, settings)

        def submit(commands: list[list[Any]]) -> Promise[None]:
            applied: Promise[None] = Promise()
            if not is_wanted():
                return rejected(Unavailable(f"{replica.name} has stopped upgrading its priorities"))
            self.proposals.add_all(commands, applied.complete)
            replica.schedule_turn()
            return applied

        async def run() -> None:
            await upgrade_priorities(state, settings, replica.log, context.clock, context.tasks, submit, is_wanted)
            if not self._stopped:
                self._policy.awaits_priorities = False
                replica.schedule_turn()

        if is_wanted():
            self._is_upgrading = True
            has_records = state.start_offset < self._publishes.proposed_next
            self._policy.awaits_priorities = has_records
            context.tasks.spawn(f"{replica.name}/priorities", run)

    def handle(self, messages: list[Any], now_ns: int, log_time_ms: int) -> None:
        """Handle a batch of mailbox messages, lease records, and propose the resulting log entries together."""
        self._publishes.log_time_ms = log_time_ms
        self._publishes.is_in_grace_period = now_ns < self._context.clock_status.grace_until_ns
        if self._held is not None:
            self._handle_while_held(self._held, messages, now_ns)
            return
        only_proposing = True
        ack_delay = self._ack_delay
        for message in messages:
            if type(message) is Publish:
                self._publishes.offer(message, now_ns)
                ack_delay.on_request(now_ns)
            elif type(message) is Submit:
                self._submit(message, now_ns)
            else:
                only_proposing = False
                # `AckDelay` holds back acks, so that they can share a Raft round with the next publish. Any other
                # request ends the delay, and the acks are proposed in this turn.
                if ack_delay.acks and type(message) not in (Poll, Alarm):
                    ack_delay.end()
                self._handle_message(message, now_ns)
        if self._publishes.has_new_sqs_groups:  # the first SQS MessageGroupId makes a standard queue fair
            self._configure()
        # A waiting pull receive takes part in `_grant` like a consumer, and is answered afterwards.
        if (receives := self._receives) is not None:
            receives.offer_credit()
        has_more_to_lease = self._grant()
        if receives is not None:
            receives.respond(self._publishes.log_time_ms)
        queued = len(self.proposals.commands) + len(self._publishes.proposals)
        # If only delayed acks are queued, they may keep waiting.
        is_delayed = ack_delay.acks > 0 and ack_delay.holds(queued, now_ns)
        if not is_delayed:
            has_proposed = self.proposals.flush(self._replica.group)
            if has_proposed and has_more_to_lease:
                self._replica.schedule_turn()
        # A fair queue can lease a record only once it knows its tenant. Read the tenants of the records just
        # proposed, so that they can be leased before they commit. Soft leases wait for the commit anyway.
        if self.tenant_scans is not None and not self._policy.soft:
            self.tenant_scans.read_proposed(self._publishes.leasable_next)
        self.set_alarm(now_ns, only_proposing=only_proposing)

    def after_apply(self, has_new_records: bool) -> None:
        """Resume the fetches, publishes, deliveries and background tasks that applied entries may unblock."""
        now_ns = self._context.clock.monotonic_ns()
        if has_new_records:
            self._fetches.wake()
        if self._replica.admission.waiting and self._held is None:
            self._publishes.tick(now_ns)
        self._replica.movers.poll()
        self._lifecycle.poll()
        if self._state.topic_subscriptions or self._state.subscriptions_changed:
            self._replica.subscription_sync.poll()
        if self._state.may_be_fair:
            self._poll_tenants()
        if self._state.jobs is not None:
            self._poll_jobs()
        dispatcher = self._dispatcher
        publishes = self._publishes
        if self._receives is None:
            has_work = dispatcher.needs_turn(publishes.proposed_next)
        else:  # any attached consumer may be a receive request that can now be answered
            has_work = bool(dispatcher)
        if has_work or publishes.proposals or self.proposals.commands or self._held is not None:
            self._replica.schedule_turn()
        else:
            self.set_alarm(now_ns)

    def postpone_polls(self, duration_ms: int) -> None:
        """Keep the waiting receives from timing out when a test moves the clock."""
        if self._receives is not None:
            self._receives.postpone(duration_ms)

    def _handle_message(self, message: Any, now_ns: int) -> None:
        match message:
            case Poll():
                self._dispatcher.resume()
            case Fetch():
                if self._fetches.can_skip_read_index(message):
                    self._fetches.fetch(message, now_ns)
                else:
                    self._replica.when_confirmed(message, lambda: self._fetches.fetch(message, now_ns))
            case Locate():
                if self._replica.topic.kind == "queue":  # it delivers past an open transaction
                    message.uncommitted = True
                self._replica.when_confirmed(message, lambda: self._fetches.locate(message))
            case Attach():
                self._attach(message)
            case Receive():
                if is_node_owner(message.owner):
                    self._ack_delay.on_request(now_ns)
                self._receive_handler().receive(message, self._publishes.log_time_ms)
                if self._state.topic_subscriptions:
                    self._replica.subscription_sync.poll()
            case CancelReceive():
                self._receive_handler().cancel(message)
            case Detach():
                self._detach(message.consumers)
            case ConsumersGone():
                self._release_consumers(message)
            case NodesChanged():
                self._expiry.release_dead_nodes()
            case PeerDown():
                self._orphans.on_peer_down(self._publishes.log_time_ms)
            case SettingsChanged():
                self._configure()
                self._policy.update_rate_limits(self._replica, self._context)
                self._retention.next_trim_ns = now_ns
                self.proposals.add_all(self._lifecycle.registration_commands(self._dispatcher.ids()))
            case SubscriptionsChanged():
                self._replica.subscription_sync.reconcile()
            case ClientGone():
                self._publishes.release_client(message.client)
            case ClientsGone():
                self._publishes.release_clients(message.prefix)
            case Alarm():
                self._on_alarm(now_ns)
            case Exclusive():
                self._hold_for(message)
            case DeadLettered():
                command = dead_letters.dead_lettered(QUEUE_SUBSCRIPTION, *message.moved)
                self.proposals.add(command, message.promise.complete)

    def _submit(self, message: Submit, now_ns: int) -> None:
        kind = message.command[0]
        waiter = message.promise.complete
        tap = self._context.tap
        replica = self._replica
        parts = None
        if tap is not None and not message.outcomes:  # the controls of --testing can split an ack in two
            parts = tap.split_ack(replica.topic.name, replica.group.group, message.command)
        if parts:
            ack, other = parts
            both = combine_results(len(parts), waiter)  # calls `waiter` once both commands have a result
            for part, on_result in self._dispatcher.soft.split_ack(ack, both):
                self.proposals.add(part, on_result)
            self.proposals.add(other, both)
        elif message.outcomes and self._has_any_lease(message.command):
            command = with_outcomes(self._publishes, message.command, message.outcomes)
            self._settle(command, waiter, now_ns)
        elif kind == lease_commands.claim_idle.number:
            self._claim(message)
        elif kind == lease_commands.adopt.number:
            self._adopt(message)
        elif kind in (lease_commands.ack.number, lease_commands.reject.number):
            self._settle(message.command, waiter, now_ns)
        else:
            is_requeue = kind in (lease_commands.nack.number, lease_commands.return_.number)
            # A soft lease does not follow the requeue in the log, and a length limit may evict the records first.
            if is_requeue and not self._policy.soft and self._publishes.length.limit is None:
                self._dispatcher.anticipate_requeue(*message.command[1:3])
            self.proposals.add(message.command, waiter)

    def _has_any_lease(self, command: list[Any]) -> bool:
        """Return whether a settle command can have an effect. If not, its outcomes need not be stored."""
        _, subscription, items, *_ = command
        leases = self._state.shared[subscription].window.leases.by_id
        return any(lease_id in leases or self._dispatcher.soft.holds(lease_id) for lease_id, _, _ in items)

    def _settle(self, command: list[Any], waiter: Waiter, now_ns: int) -> None:
        """Queue an ack or reject, and free its consumer's credit."""
        kind, subscription, items = command[:3]
        if not items:  # an empty ack asks for the delayed acks to be proposed now
            self._ack_delay.end()
            waiter(Settled(0, []))
            return
        lease_id, _, _ = items[0]
        consumer = self._dispatcher.holder_of(subscription, lease_id)
        if consumer is not None:
            waiter = self._dispatcher.anticipate_ack(consumer, items, waiter)
            # Leases without a timeout identify an AMQP consumer. It gets no response to an ack, so it does not
            # notice if the ack is delayed.
            needs_no_response = consumer.has_untimed_leases and kind == lease_commands.ack.number
            if needs_no_response and self._ack_delay.is_busy(now_ns) and not self._awaits_acks(subscription):
                self._ack_delay.acks += 1  # `handle` may delay this ack
        elif kind == lease_commands.ack.number and self._ack_delay.is_busy(now_ns):
            lease = self._state.shared[subscription].window.leases.by_id.get(lease_id)
            is_from_get = lease is not None and is_node_owner(lease.consumer)
            if is_from_get and not self._dispatcher and not self._replica.admission.limits_backlog:
                self._ack_delay.acks += 1
        # Records under soft leases are unknown to the log, so `split_ack` may need another command for them.
        for part, on_result in self._dispatcher.soft.split_ack(command, waiter):
            self.proposals.add(part, on_result)

    def _awaits_acks(self, subscription: str) -> bool:
        """Return whether an ack may make room for a publish, or allow the delivery of a waiting record."""
        shared = self._state.shared[subscription]
        has_waiting = shared.backlog_records(self._state.next_offset) > shared.window.leased_count
        return has_waiting or self._replica.admission.limits_backlog

    def _configure(self, _: Any = None) -> None:
        """Write the queue's settings to the log, if they differ from those in the replicated state.

        The settings may change again meanwhile, so this method is also the last command's callback. It ignores the
        result that it is then given.
        """
        if not self._stopped:
            publishes = self._publishes
            publishes.has_new_sqs_groups = False
            commands = configure_commands(
                self._replica.topic, self._state, self._context, publishes.has_sqs_groups
            )
            for command in commands:
                on_result = self._configure if command is commands[-1] else ignore_result
                self.proposals.add(command, on_result)

    def _evict(self, outcome: Evict) -> None:
        self.proposals.add(eviction_command(self._state, outcome, self._publishes))

    # Exclusive requests

    def _hold_for(self, request: Exclusive) -> None:
        if self._held is None:
            self._held = HeldForOne(request)
            self._replica.schedule_turn()
        else:
            self._held.messages.append(request)

    def is_held_for(self, request: Exclusive) -> bool:
        """Return False once the request has ended, or a handover has taken its place."""
        return not self._stopped and isinstance(self._held, HeldForOne) and self._held.request is request

    @property
    def is_held(self) -> bool:
        return self._held is not None

    def propose_at_once(self, message: Publish | Submit) -> None:
        """Propose an entry directly after those that the leader has accepted, ahead of its mailbox."""
        now_ns = self._context.clock.monotonic_ns()
        self._publishes.log_time_ms = self._replica.log_time_ms(now_ns)
        if isinstance(message, Publish):
            self._publishes.offer(message, now_ns)
        else:
            self._submit(message, now_ns)
        self.proposals.flush(self._replica.group)

    def end_exclusive(self, request: Exclusive) -> None:
        if self.is_held_for(request):
            self.resume_requests()

    # Handovers (handover.py)

    def hold_requests(self) -> None:
        """Begin to hand over. A successor that still waits for consumers keeps the requests that it holds."""
        held = HeldRequests()
        if self._held is not None:
            held.messages = self._held.messages
            held.missing = self._held.missing
        if isinstance(self._held, HeldForOne) and not self._held.request.promise.done:
            held.messages.insert(0, self._held.request)
        self._held = held
        has_no_work = self._state.next_offset == self._publishes.proposed_next and not self._dispatcher
        self._has_offered_all = has_no_work or bool(held.missing)  # the wrong consumer could get the records
        self._dispatcher.soft.is_ending = True
        self._ack_delay.end()
        if not self.is_drained():
            self._replica.schedule_turn()

    def is_drained(self) -> bool:
        has_proposals = bool(self.proposals) or bool(self._publishes.proposals)
        return self._has_offered_all and not has_proposals and not self._dispatcher.has_unreplicated_leases

    def handover_note(self) -> PartitionNote | None:
        """Return None for a partition that is not in use, so that its move needs no log entry."""
        note = PartitionNote(consumers=list(filter(is_connection, self._dispatcher.ids())))
        if self._held is not None:
            note.consumers += sorted(self._held.missing)
        note.save_stream(self._state)
        note.rate_buckets = [] if self._policy.limiter is None else self._policy.limiter.saved_buckets()
        is_recently_used_queue = self._state.is_queue and not self._replica.group.quiesced
        if note == PartitionNote() and not is_recently_used_queue and not self._expiry.share_owners():
            return None
        note.receive_attempts = {} if self._receives is None else self._receives.attempts
        note.queue_times = self._lifecycle.times()
        return note

    def resume_requests(self) -> None:
        if self._held is not None:
            self._dispatcher.soft.is_ending = False
            self._replica.put_back(self._held.messages)
            self._held = None

    def _take_over(self, note: PartitionNote, now_ns: int) -> None:
        note.restore_stream(self._state)
        if self._policy.limiter is not None:
            self._policy.limiter.continue_from(note.rate_buckets)
        if note.receive_attempts:
            self._receive_handler().attempts = note.receive_attempts
        reachable = [name for name in note.consumers if self._context.is_up(connection_of(name)[0])]
        if note.queue_times is not None:
            self._lifecycle.continue_from(note.queue_times, awaited=note.consumers)
        if reachable:
            self._held = AwaitedConsumers(reachable, now_ns)

    def _handle_while_held(self, held: HeldRequests, messages: list[Any], now_ns: int) -> None:
        for message in held.hold(messages):
            self._handle_message(message, now_ns)
        if isinstance(held, HeldForOne):
            self.proposals.flush(self._replica.group)
            if not self.proposals:
                held.request.promise.resolve(None)
            return
        is_successor = isinstance(held, AwaitedConsumers)
        # A record with a short TTL must reach a waiting consumer now, because it would not outlast the pause.
        if not is_successor and not self._has_offered_all:
            self._has_offered_all = self._state.next_offset == self._publishes.proposed_next
            self._grant()
        self.proposals.flush(self._replica.group)
        if not isinstance(held, AwaitedConsumers):
            self._replica.group.continue_handover()
        elif held.missing and now_ns < held.until_ns:
            self._replica.advance_alarm((held.until_ns,))
        else:
            self.resume_requests()

    def _stop_awaiting(self, consumer_id: str) -> None:
        self._lifecycle.on_reattached(consumer_id)
        if self._held is not None:
            self._held.missing.discard(consumer_id)

    # Consumers and leases

    def _attach(self, message: Attach) -> None:
        consumer = message.consumer
        shared = self._state.shared.get(consumer.subscription)
        if shared is None:
            message.promise.reject(
                Unavailable(
                    f"{self._replica.name} has no shared subscription {consumer.subscription!r} yet; try again"
                )
            )
            return
        try:
            command = self._lifecycle.attach(consumer, [*self._dispatcher.ids(), *self._dispatcher.soft.holders()])
        except PlaitError as error:
            refuse(self._replica.read_index, message.promise, error)  # a final error waits for ReadIndex
            return
        if command is None and consumer.consumer_id in self._dispatcher.soft.holders():
            self._lifecycle.expect(consumer)
            # The consumer is reattaching and must get its records again, which works only for leases in the log.
            # Soft leases are made durable before any command that is not an ack or another settlement. So propose
            # a harmless one: `due_command` only processes the deadlines that have passed.
            command = self._expiry.due_command(self._publishes.log_time_ms)
        if command is None:
            self._admit(message, shared)
        else:
            self.proposals.add(command, partial(self._on_attach_applied, message, shared))

    def _on_attach_applied(self, message: Attach, shared: SharedSubscription, result: Any) -> None:
        error = self._lifecycle.finish_attach(message.consumer, result)
        if error is not None:
            message.promise.reject(error)
        else:
            self._admit(message, shared)

    def _requeue_beyond_share(self, message: Attach, shared: SharedSubscription) -> bool:
        """Requeue the records that a reattaching consumer has not received, if its share does not cover them.

        Its node may have given that credit to other partitions meanwhile. Returns whether the attach must wait.
        """
        consumer = message.consumer
        name = consumer.consumer_id
        if self._dispatcher.has_reservations(name):  # wait for their leases, behind a harmless command
            command = self._expiry.due_command(self._publishes.log_time_ms)
        elif shared.leased_by(name) > consumer.prefetch and (runs := shared.held_by(name, *message.delivered)):
            command = lease_commands.release(consumer.subscription, [run[:3] for run in runs])
        else:
            return False

        def on_applied(result: Any) -> None:
            self._on_attach_applied(message, shared, result if isinstance(result, PlaitError) else None)

        if (earlier := self._dispatcher.find(name)) is not None:
            self._dispatcher.remove(earlier)
        self._lifecycle.expect(consumer)
        self.proposals.add(command, on_applied)
        return True

    def _admit(self, message: Attach, shared: SharedSubscription) -> None:
        if message.consumer.share is not None and self._requeue_beyond_share(message, shared):
            return
        if self._policy.single and message.consumer.options.since_ms == UNRANKED:  # its first attach
            # The single active consumer is the one that attached first, by log time. Propose a harmless command to
            # replicate the current time, so that later leaders rank new consumers after this one.
            self.proposals.add(self._expiry.due_command(self._publishes.log_time_ms))
        shared.gaps = self._state.compaction  # the offsets that compaction has removed
        self._dispatcher.add(message.consumer, shared, message.delivered, self._publishes.log_time_ms)
        if self._state.topic_subscriptions:
            self._replica.subscription_sync.poll()
        self._stop_awaiting(message.consumer.consumer_id)
        message.promise.resolve(None)

    def _detach(self, consumers: Iterable[str]) -> None:
        for name in consumers:
            self._lifecycle.leave(name)
            self._stop_awaiting(name)
            consumer = self._dispatcher.find(name)
            if consumer is not None:
                self._dispatcher.remove(consumer)

    def _release_consumers(self, message: ConsumersGone) -> None:
        commands = self._expiry.release_commands(message.consumers, message.loss, message.held_elsewhere)
        self._detach(message.consumers)
        if message.cancelled:
            self._lifecycle.on_cancelled(message.consumers, message.promise)
        self.proposals.add_all(commands, message.promise.complete)

    def _release_orphans(self, log_time_ms: int) -> None:
        """Requeue the records of consumers whose node is unreachable, without counting those deliveries."""
        if owners := self._orphans.check(log_time_ms):
            self._lifecycle.postpone_expiry(log_time_ms)
            self._release_consumers(ConsumersGone(owners, loss=EXCUSED))

    def _claim(self, message: Submit) -> None:
        """Propose moving other consumers' leases to a consumer, which must be attached to this partition."""
        _, subscription, consumer_id, lease_ms, ranges, idle_ms, limit, count_delivery = message.command
        consumer = self._dispatcher.find(consumer_id)
        if consumer is None:
            error = f"the consumer is not attached to {self._replica.name}; nothing was claimed; try again"
            message.promise.reject(Unavailable(error))
            return

        def on_claimed(result: Any) -> None:
            if not isinstance(result, PlaitError):
                self._dispatcher.deliver_lease(consumer_id, subscription, *result)
                if consumer.share is not None:
                    self._dispatcher.watch(consumer)
            message.promise.complete(result)

        shared = self._state.shared.get(subscription)
        is_paused = self._policy.paused or (shared is not None and shared.rules.paused)
        lease_ms = lease_ms or self._replica.topic.settings.lease_ms
        limit = 0 if is_paused else limit  # a claim delivers records, which a paused queue must not do
        self.proposals.add(
            lease_commands.claim_idle(subscription, consumer_id, lease_ms, ranges, idle_ms, limit, count_delivery),
            on_claimed,
        )

    def _adopt(self, message: Submit) -> None:
        """Propose giving kept leases to a consumer. It must be attached, or they could follow it after its end."""
        *_, consumer_id = message.command
        consumer = self._dispatcher.find(consumer_id)
        if consumer is None:
            error = f"the consumer is not attached to {self._replica.name}; nothing was adopted; try again"
            message.promise.reject(Unavailable(error))
            return

        def on_adopted(result: Any) -> None:
            if consumer.share is not None:
                self._dispatcher.watch(consumer)
            message.promise.complete(result)

        self.proposals.add(message.command, on_adopted)

    def _grant(self) -> bool:
        """Lease records to consumers. Return whether the work limit was reached, so more may be available."""
        self._dispatcher.report_timeouts()
        leases, soft_leases = self._policy.grant(
            self._dispatcher, self._publishes, self._state, self._replica.topic.settings
        )
        self.proposals.commands += leases
        if self._dispatcher.watched:
            self._dispatcher.report_shares()
        if soft_leases:
            # Set them aside until ReadIndex confirms the leadership. The callback gets the id to find them by.
            self._replica.read_index().then(
                partial(self._on_leadership_confirmed, self._dispatcher.soft.add_unconfirmed(soft_leases))
            )
        return bool(leases or soft_leases) and self._dispatcher.budget_exhausted

    def _on_leadership_confirmed(self, confirmation: int, done: Promise[int]) -> None:
        self.proposals.commands += self._policy.deliver_soft_leases(
            self._dispatcher, self._state, confirmation, leads=done.error is None
        )
        if not self._stopped:  # soft leases have no log entry, so `after_apply` will not schedule the next turn
            self._replica.schedule_turn()

    # Timers

    def _on_alarm(self, now_ns: int) -> None:
        log_time_ms = self._publishes.log_time_ms
        if expired := self._fetches.pop_expired(now_ns):
            self._replica.read_index().then(partial(self._time_out, expired))
        self._publishes.tick(now_ns)
        self._expiry.expire(log_time_ms)
        if self._orphans.next_ms is not None and self._orphans.next_ms <= log_time_ms:
            self._release_orphans(log_time_ms)
        if (command := self._lifecycle.idle_command(log_time_ms, self._dispatcher.ids)) is not None:
            self.proposals.add(command, self._lifecycle.on_idle_result)
        if self._retention.is_release_due(now_ns):  # time to let storage reclaim the space of removed records
            self._dispatcher.clear_cache()
            self._retention.release(self._replica.group, now_ns)
            self._expiry.retry()  # if dead nodes' leases could not all be released, try again at this interval
        may_delete_by_age = now_ns >= self._grace_until_ns() and self._replica.topic.restore is None
        # At time 0 no record is too old, so only the size counts.
        aging_time_ms = log_time_ms if may_delete_by_age else 0
        self.proposals.add_all(self._retention.trim(self._replica.topic, now_ns, aging_time_ms))
        if self._job_retention is not None and (jobs := self._state.jobs) is not None:
            topic = self._replica.topic
            self._job_retention.check(jobs.ledger, topic, log_time_ms, may_delete_by_age=may_delete_by_age)
        if may_delete_by_age:
            self._queue_retention.check(log_time_ms)
            if self._replica.cleaner is not None:
                self._replica.cleaner.poll(log_time_ms)

    def _time_out(self, expired: list[Fetch], confirmed: Promise[int]) -> None:
        """Answer the fetches whose wait has ended, once ReadIndex has shown whether this node still leads."""
        for request in expired:
            if confirmed.error is not None or self._stopped:
                request.promise.reject(confirmed.error or self._replica.refusal())
            else:
                self._fetches.time_out(request)

    def _grace_until_ns(self) -> int:
        """Return the end of the grace period if the oldest record predates a jump of the clock, or else 0."""
        status = self._context.clock_status
        state = self._state
        if not status.grace_until_ns:
            return 0
        oldest_ms = state.time_index.stored_by_ms(state.start_offset)
        if state.jobs is not None and state.jobs.ledger.generations:
            oldest_ms = min(oldest_ms, state.jobs.ledger.generations[0].began_ms)
        return status.keeps_until_ns(oldest_ms)

    def _deletion_due_ns(self, due_ms: int | None) -> int | None:
        """Return when a deletion that is due at the log time `due_ms` may run, or None if it may not.

        A deletion by size has a `due_ms` of 0. One by age waits during a restore, and after a jump of the clock.
        """
        if due_ms is None:
            return None
        is_by_age = due_ms != 0
        if is_by_age and self._replica.topic.restore is not None:
            return None
        due_ns = self._replica.log_clock.monotonic_ns_at(due_ms) + NS_PER_MS
        return max(due_ns, self._grace_until_ns()) if is_by_age else due_ns

    def _request_housekeeping(self) -> None:
        """Ask for the step of `_on_alarm` that reclaims log space and calls `LeaseExpiry.retry`."""
        self._retention.release_pending = True

    def set_alarm(self, now_ns: int, only_proposing: bool = False) -> None:
        """Set the partition's alarm to the leader's earliest deadline. It is never postponed.

        `only_proposing` says that the turn had only PROPOSING_MESSAGES, so most deadlines cannot have changed.
        """
        if self._held is not None:
            return  # the timers are checked when the handover ends
        deadlines_ns = [
            self._replica.admission.next_deadline_ns(),
            self._ack_delay.due_ns,
            None if self._policy.limiter is None else self._policy.limiter.next_ns(),
        ]
        deadlines_ms = [
            self._dispatcher.soft.due_ms,
            self._dispatcher.retry_ms,
            self._receives.next_ms if self._receives is not None else None,
        ]
        if not only_proposing:
            deadlines_ns += self._fetches.next_deadline_ns, self._next_housekeeping_ns()
            if (aged_ms := self._queue_retention.next_ms()) is not None:
                deadlines_ns.append(self._deletion_due_ns(aged_ms))
            if self._job_retention is not None and (jobs := self._state.jobs) is not None:
                forget_ms = self._job_retention.next_ms(jobs.ledger, self._replica.topic)
                deadlines_ns.append(self._deletion_due_ns(forget_ms))
            deadlines_ms += self._lifecycle.next_ms(), self._orphans.next_ms, *self._expiry.deadlines_ms()
        for due_ms in deadlines_ms:
            if due_ms is not None:
                deadlines_ns.append(self._replica.log_clock.monotonic_ns_at(due_ms) + NS_PER_MS)
        self._replica.advance_alarm(deadlines_ns, now_ns)

    def _next_housekeeping_ns(self) -> int | None:
        """Return when log space reclamation, a retention check or compaction is next due, or None."""
        if self._retention.release_pending:
            return self._retention.next_release_ns
        if self._replica.cleaner is None:  # a queue has no compaction, and `set_alarm` covers its retention
            return None
        trim_ns = self._deletion_due_ns(self._retention.due_ms(self._replica.topic.settings))
        due_ns = None if trim_ns is None else max(self._retention.next_trim_ns, trim_ns)
        clean_ms = self._replica.cleaner.due_ms(self._publishes.log_time_ms)
        if clean_ms is None or self._replica.topic.restore is not None:
            return due_ns
        clean_ns = max(self._replica.log_clock.monotonic_ns_at(clean_ms), self._grace_until_ns())
        return clean_ns if due_ns is None else min(due_ns, clean_ns)
