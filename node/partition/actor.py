"""The partition actor: one replica of one partition, and, while its group leads, everything that its clients ask.

    mailbox ──> publishing, readers, consumers ──one proposal a turn──> group ──> apply ──> answers

A turn handles all that waits: what it leads to is proposed together, batches first, then one entry with every
command, so that the leases of new records commit in the same round as the records.

A replica that follows applies, and points whoever asks to the leader; a fetch may do with what is applied here.
What is asked about the present (where the log ends, where something is) is answered when the group has confirmed
that this replica still leads.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Any

import structlog
import trio

from cluster.admission.outcomes import Evict
from cluster.admission.partition import PartitionAdmission
from cluster.admission.rates import NS_PER_MS
from cluster.catalogue.cluster_settings import limits_of
from cluster.catalogue.topics import Topic
from cluster.model.features import ACCOUNTING_FEATURE, DEPTH_FEATURE, FIRST_FEATURE, check_features
from cluster.model.topic_settings import QueueSettings
from node.delivery.record_state import CRASHED, EXCUSED, Blame, Loss
from node.delivery.subscription import SharedSubscription
from node.dispatch.command_chunks import FIRST_RUNS, Waiter, have, have_all, in_entries
from node.dispatch.dispatcher import UNPLACED, Consumers
from node.groups.disk_alarms import replicas_storage
from node.partition.browse import Looking
from node.partition.clock import StampClock
from node.partition.context import PartitionContext
from node.partition.counters import Traffic
from node.partition.delivery_policy import Serving, configuring, evicting, returning, trimming
from node.partition.fetch import Fetch, Locate, Readers, Wholeness
from node.partition.log_cleaner import Cleaner
from node.partition.mailbox import (
    Alarm,
    Attach,
    ClientGone,
    ClientsGone,
    ConsumersGone,
    DeadLettered,
    Leave,
    Look,
    NodesChanged,
    SettingsChanged,
    Submit,
    SubscriptionsChanged,
    turn_away,
)
from node.partition.movers import Movers
from node.partition.publish import Publish, Publishing, unknown
from node.partition.queue_lifecycle import Tenure
from node.partition.settings_barrier import Heeding
from node.partition.subscription_sync import Subscribing
from node.records.cache import RecordSource
from node.records.entries import COMMANDS_SINCE, KIND_COMMANDS, Command, encode_commands
from node.records.rewrite import condensed
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.structures.incremental_free import discard, discard_all
from plait.wire.errors import InternalError, NotLeader, PlaitError, Unavailable
from replication.group.driver import Group
from replication.machine.interface import Become, Entry, Proposal, Range, Role, RoleChange, Steps
from replication.runtime.actor import Actor, Promise
from replication.storage.log import GroupLog

_logger = structlog.get_logger("plait.partition")

RELEASE_INTERVAL_MS = 2_000
"""How often a partition tells the log what it no longer needs, while that changes."""
RETENTION_INTERVAL_MS = 5_000
"""How often a topic's partition looks for records that are too old or too many, while it has any."""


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
        self._term = 0
        self._led = False
        self._follows = False
        """It applies what a leader commits: whoever is content with that may read of it."""
        self._stamps = StampClock()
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
        self.publishing.evict = self._evict
        self._log = log
        self.readers = Readers(self.name, self.state, log, context.tasks)
        self._whole = Wholeness(self.state, lambda: context.end_elsewhere(topic.groups[number]))
        self.consumers = Consumers(self.name, RecordSource(log, context.tasks), context.tasks)
        self.consumers.caught_up = lambda: self.post(Look(), always=True)
        self.looking = Looking(
            self.name,
            self.state,
            log,
            context.tasks,
            lambda: self._stamp(context.clock.monotonic_ns()),
            lambda subscription: context.dead_letter_of(self.topic, subscription),
        )
        self._serving = Serving(topic.settings, context.clock)
        self._heeding = Heeding(context, self.state)
        self._tenure = Tenure(topic, number, self.state, context, self._look)
        post = partial(self.post, always=True)
        self.movers = Movers(context, topic, number, self.state, log, self._dead_lettered, post)
        self.subscribing = Subscribing(self, context, log)
        self._cleaner = Cleaner(self.name, self.state, log, context, post, self._look)
        self.publishing.needs_keys = self._cleaner.go_by(topic.settings)
        # proposed in this term and not applied: (index, what is told of each of its parts), in order of index
        self._proposed: deque[tuple[int, list[Waiter]]] = deque()
        self._commands: list[tuple[list[Any], Waiter]] = []  # of this turn
        self._due_proposed = False
        self._release_ns = 0  # not before; likewise below
        self._retention_ns = 0
        self._release_due = False  # commands were applied since, which may have ended records
        self._gone_hold = False

    def driven_by(self, group: Group) -> None:
        """See Groups."""
        self.group = group

    def change(self, topic: Topic) -> None:
        """The topic has other settings: they hold from now on."""
        self.topic = topic
        self._serving.go_by(topic.settings)
        self._tenure.go_by(topic.settings)
        if isinstance(topic.settings, QueueSettings):
            self.publishing.settings = topic.settings
        self.movers.go_by(topic.settings)
        self.publishing.needs_keys = self._cleaner.go_by(topic.settings)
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
        if self.failure is not None:
            turn_away(self._read_here(messages, now_ns), self.refusal())
            self._keep_house_as_follower(now_ns)
            return
        self.publishing.stamp_ms = self._stamp(now_ns)
        try:
            for message in messages:
                self._act(message, now_ns)
            self._propose()
            self._set_alarm(now_ns)
        except Exception:  # the host fences the replica for it, but nobody else knows these askers any more
            turn_away(messages, InternalError(f"{self.name} failed at this; it may or may not be done"))
            raise

    def _act(self, message: Any, now_ns: int) -> None:
        match message:
            case Publish():
                self.publishing.offer(message, now_ns)
            case Submit():
                self._submit(message)
            case Fetch():
                if self.readers.is_certain(message):
                    self.readers.fetch(message, now_ns)
                else:
                    self._when_confirmed(message, lambda: self.readers.fetch(message, now_ns))
            case Locate():
                self._when_confirmed(message, lambda: self.readers.locate(message))
            case Attach():
                self._attach(message)
            case Leave():
                self._leave(message.consumers)
            case ConsumersGone():
                self._return_leases(message)
            case NodesChanged():
                self._return_leases_of_the_gone()
            case SettingsChanged():
                self._configure()
                self._retention_ns = now_ns
                self._commands.extend((command, _ignore) for command in self._tenure.missing(self.consumers.ids()))
            case SubscriptionsChanged():
                self.subscribing.look()
            case ClientGone():
                self.publishing.release_client(message.client)
            case ClientsGone():
                self.publishing.release_clients(message.prefix)
            case Alarm():
                self._wake(now_ns)
            case DeadLettered():
                command = [Command.DEAD_LETTERED, QUEUE_SUBSCRIPTION, *message.moved]
                self._commands.append((command, message.promise.answer))
            case Look():
                self.consumers.go_on()

    def _submit(self, message: Submit) -> None:
        try:
            check_features(COMMANDS_SINCE.get(message.command[0], FIRST_FEATURE), self._context.features())
        except PlaitError as error:
            message.promise.reject(error)
            return
        if message.command[0] == Command.CLAIM:
            self._claim(message)
        else:
            waiter = message.promise.answer
            for command, told in self.consumers.soft.settling(message.command, waiter):
                self._have(command, told)

    def _have(self, command: list[Any], waiter: Waiter) -> None:
        have(self._commands, command, waiter, self._context.features())

    def _claim(self, message: Submit) -> None:
        """Whoever claims is attached here: else nobody would give back what it gets, should it be gone."""
        _, subscription, name, lease_ms, ranges, idle_ms, limit, counts = message.command
        if self.consumers.find(name) is None:
            error = f"the consumer is not attached at {self.name} now; nothing was claimed; try again"
            message.promise.reject(Unavailable(error))
            return

        def claimed(result: Any) -> None:
            if not isinstance(result, PlaitError):
                self.consumers.hand_out(name, subscription, *result)
            message.promise.answer(result)

        wanted = [lease_ms or self.topic.settings.lease_ms, ranges, idle_ms, 0 if self._serving.paused else limit]
        self._commands.append(([Command.CLAIM, subscription, name, *wanted, counts], claimed))

    @property
    def holds_leases(self) -> bool:
        """It serves, and somebody holds records, or its place as a consumer."""
        state, soft = self.state, self.consumers.soft
        leased = (each.window.leased_count for each in state.shared.values())
        return self._led and any((soft, state.usage.consumers, *leased))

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

    def _when_confirmed(self, message: Fetch | Locate, answer: Callable[[], None]) -> None:
        """Answer when this replica is known to have led when it was asked."""

        def heard(done: Promise[int]) -> None:
            if done.error is not None:
                message.promise.reject(done.error)
            elif self.failure is not None:  # it led then, but waits for nobody any more
                message.promise.reject(self.refusal())
            else:
                try:
                    answer()
                    self._set_alarm(self._context.clock.monotonic_ns())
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
            if isinstance(message, Fetch) and message.nearest and self._whole.look(self.publishing.needs_keys):
                self.readers.fetch(message, now_ns)
            else:
                others.append(message)
        return others

    def _attach(self, message: Attach) -> None:
        consumer = message.consumer
        shared = self.state.shared.get(consumer.subscription)
        if shared is None:
            message.promise.reject(
                Unavailable(
                    f"{self.name} has no shared subscription {consumer.subscription!r} (yet); nothing was done: "
                    "try again"
                )
            )
            return
        try:
            command = self._tenure.attach(consumer, [*self.consumers.ids(), *self.consumers.soft.holders()])
        except PlaitError as error:
            message.promise.reject(error)
            return
        if command is None and consumer.consumer_id in self.consumers.soft.holders():
            self._tenure.expect(consumer)
            command = (
                self._due_command()
            )  # any command has the log know what it holds, and that is told from the log
        if command is None:
            self._admit(message, shared)
        else:
            self._have(command, partial(self._attended, message, shared))

    def _attended(self, message: Attach, shared: SharedSubscription, result: Any) -> None:
        error = self._tenure.attended(message.consumer, result)
        if error is not None:
            message.promise.reject(error)
        else:
            self._admit(message, shared)

    def _admit(self, message: Attach, shared: SharedSubscription) -> None:
        if self._serving.single and message.consumer.terms.since_ms == UNPLACED:
            self._have(self._due_command(), _ignore)  # so that later leaders place others behind it
        shared.gaps = self.state.compacted
        self.consumers.add(message.consumer, shared, message.delivered, self.publishing.stamp_ms)
        if self.state.subscribed:
            self.subscribing.act()
        message.promise.resolve(None)

    def _leave(self, consumers: Iterable[str]) -> None:
        for name in consumers:
            self._tenure.leave(name)
            consumer = self.consumers.find(name)
            if consumer is not None:
                self.consumers.remove(consumer)

    def _return_leases(self, message: ConsumersGone) -> None:
        holding = {consumer for shared in self.state.shared.values() for consumer in shared.consumers()}
        holding.update(self.consumers.ids(), self.state.usage.consumers)
        # perhaps to those who left already:
        promised = bool(self._proposed or self._commands or self.consumers.soft)
        left = [consumer for consumer in message.consumers if promised or consumer in holding]
        self._leave(message.consumers)
        if message.cancelled:
            self._tenure.cancelled(message.consumers, message.promise)
        gone = [self._with_loss([Command.CONSUMER_GONE, consumer], message.loss) for consumer in left]
        have_all(self._commands, gone, message.promise.answer, self._context.features())

    def _return_leases_of_the_gone(self) -> None:
        """Consumers of lives that are over, of any node, hold nothing any more."""
        commands, self._gone_hold = returning(self.state, self.consumers, self._context.whereabouts.newest_start)
        self._release_due |= self._gone_hold
        for command in commands:
            self._have(self._with_loss(command, EXCUSED), self._gone_returned)

    def _with_loss(self, command: list[Any], loss: Loss) -> list[Any]:
        """Add to a command that ends leases how they count, once all nodes can read that."""
        if self._context.features() < ACCOUNTING_FEATURE:
            return command
        if loss.blame == Blame.SOLE and len(self.topic.groups) > 1:
            loss = loss._replace(blame=Blame.SOLE_SUSPECT)
        return [*command, list(loss)]

    def _due_command(self) -> list[Any]:
        """A timeout is excused if the consumer could not reach a leader to extend its lease."""
        timeouts = (shared.first_timeout(self.publishing.stamp_ms) for shared in self.state.shared.values())
        cut_off = any(each is not None and self.consumers.find(each.consumer) is None for each in timeouts)
        return self._with_loss([Command.DUE], EXCUSED if cut_off else CRASHED)

    def _gone_returned(self, result: Any) -> None:
        if isinstance(result, PlaitError):  # too much was under way: once more, with the next housekeeping
            self._gone_hold = self._release_due = True

    # proposing

    def _propose(self) -> None:
        publishing = self.publishing
        proposals: list[Proposal] = []
        waiters: list[list[Waiter]] = []
        self._grant()
        for proposal, publish in publishing.proposals:
            proposals.append(proposal)
            waiters.append([partial(self._published, publish)])
        commands_now = self.consumers.soft.in_order(self._commands, publishing.stamp_ms)
        for part in in_entries(commands_now, self.state.costs, self.state.cut):
            commands = [command for command, _ in part]
            payload = encode_commands(publishing.stamp_ms, commands, self._context.features())
            proposals.append(Proposal(KIND_COMMANDS, publishing.proposed_next, 0, payload))
            waiters.append([waiter for _, waiter in part])
        self._commands.clear()
        if proposals:
            try:
                first = self.group.propose(proposals, self._term)
            except PlaitError as error:  # leadership went within this turn, or a majority: nothing was appended
                publishing.withdraw()
                self._tell((waiter, error) for waiter in chain.from_iterable(waiters))
            else:
                self._proposed.extend(enumerate(waiters, first))
                if self.consumers.chose_enough:
                    self._look()
            publishing.proposals.clear()

    def _grant(self) -> None:
        self.consumers.report_timeouts(enabled=self._context.features() >= ACCOUNTING_FEATURE)
        leases, softly = self._serving.grant(self.consumers, self.publishing, self.state, self.topic.settings)
        self._commands += leases
        if softly:
            self.confirmed().then(partial(self._lease_softly, self.consumers.soft.ask(softly)))

    def _lease_softly(self, question: int, done: Promise[int]) -> None:
        self._commands += self._serving.lease_softly(self.consumers, question, leads=done.error is None)
        if self._led:  # no entry will say that there may be more to lease
            self._look()

    def _evict(self, outcome: Evict) -> None:
        self._commands.append((evicting(self.state, outcome, self.publishing), _ignore))

    @property
    def traffic(self) -> Traffic:
        """What went through it."""
        traffic = self.publishing.traffic
        traffic.redelivered_records = self.consumers.redelivered_records
        return traffic

    def report_discards(self) -> None:
        """Add newly discarded records to the metrics and the log."""
        self._context.discard_log.report(self.topic.name, self.state.discards, self.traffic, leader=self._led)

    def _dead_lettered(self, moved: Range) -> Promise[None]:
        self.publishing.traffic.dead_lettered_records += moved[1] - moved[0] + 1
        message = DeadLettered(moved)
        self.post(message, always=True)
        return message.promise

    # what became of proposals

    def apply(self, entries: Iterable[Entry]) -> None:
        """StateMachine."""
        before = self.state.readable_next
        answers: list[tuple[Waiter, Any]] = []
        for entry in entries:
            results = self.state.apply(entry)
            self._release_due |= entry.kind == KIND_COMMANDS
            if self._proposed and self._proposed[0][0] == entry.index and entry.term == self._term:
                answers.extend(zip(self._proposed.popleft()[1], results, strict=True))
                self.consumers.soft.entry = entry.index
        if self.state.discards.unreported:
            self.report_discards()
        self._tell(answers)
        if self.failure is None:
            self._after_apply(self.state.readable_next > before)
            return
        if self.state.readable_next > before:
            self.readers.wake()
        if self._release_due and self.alarm_ns is None and not self.stopped:
            now_ns = self._context.clock.monotonic_ns()
            self.host.alarm(max(now_ns, self._release_ns), self, Alarm())

    def _tell(self, answers: Iterable[tuple[Waiter, Any]]) -> None:
        """Answer those who wait. The entries are applied, whatever goes wrong in telling somebody so."""
        for waiter, result in answers:
            try:
                waiter(result)
            except Exception as error:  # a replica is not fenced for it, and the others are told
                _logger.error("answer failed", partition=self.name, exc_info=error)

    def _after_apply(self, has_new_records: bool) -> None:
        now_ns = self._context.clock.monotonic_ns()
        if has_new_records:
            self.readers.wake()
        if self.admission.waiting:
            self.publishing.tick(now_ns)
        self.movers.look()
        self._tenure.look()
        if self.state.subscribed or self.state.resubscribed:
            self.subscribing.act()
        if self.publishing.proposals or self._commands or self.consumers:
            self._look()
        else:
            self._set_alarm(now_ns)

    def _published(self, publish: Publish, result: Any) -> None:
        now_ns = self._context.clock.monotonic_ns()
        if isinstance(result, PlaitError):
            self.publishing.lost(publish, result, now_ns)
        else:
            base_offset, stamp_ms = result
            self.publishing.committed(publish, base_offset, stamp_ms, now_ns)

    # time

    def _wake(self, now_ns: int) -> None:
        for request in self.readers.expired(now_ns):
            self._when_confirmed(request, partial(self.readers.give_up, request))
        self.publishing.tick(now_ns)
        self._propose_due()
        self._keep_house(now_ns)

    def _propose_due(self) -> None:
        stamp = self.publishing.stamp_ms
        if not self._due_proposed and any(
            (deadline := shared.next_deadline_ms()) is not None and deadline <= stamp
            for shared in self.state.shared.values()
        ):
            self._due_proposed = True
            self._have(self._due_command(), self._due_done)
            for shared in self.state.shared.values():
                shared.foresee(stamp, FIRST_RUNS)
        if (command := self._tenure.count(stamp, self.consumers.ids)) is not None:
            self._commands.append((command, self._tenure.counted))

    def _due_done(self, _: Any) -> None:
        self._due_proposed = False

    def _keep_house(self, now_ns: int) -> None:
        """Retention, and word to the log of what is no longer needed."""
        if self._release_due and now_ns >= self._release_ns:
            self.consumers.rest()
            self._release(now_ns)
            if self._gone_hold:
                self._return_leases_of_the_gone()
        self._trim(now_ns)
        self._cleaner.look(self.publishing.stamp_ms)

    def _release(self, now_ns: int) -> None:
        self._release_ns = now_ns + RELEASE_INTERVAL_MS * NS_PER_MS
        self._release_due = False
        if self._context.features() >= DEPTH_FEATURE:  # older nodes cannot read such batches
            self._log.condense = condensed
        self.group.release()

    def _trim(self, now_ns: int) -> None:
        if now_ns >= self._retention_ns and self.topic.kind == "topic":
            self._retention_ns = now_ns + RETENTION_INTERVAL_MS * NS_PER_MS
            commands = trimming(self.topic, self.state, self.publishing.stamp_ms)
            self._commands.extend((command, _ignore) for command in commands)

    def _keep_house_as_follower(self, now_ns: int) -> None:
        """The files of a replica that only follows must not pile up either, and who reads of it is answered."""
        if self.stopped:
            return
        if self._release_due and now_ns >= self._release_ns:
            self._release(now_ns)
        release_ns = self._release_ns if self._release_due else None
        due_ns = [each for each in (release_ns, self.readers.next_deadline_ns) if each is not None]
        if due_ns and (self.alarm_ns is None or min(due_ns) < self.alarm_ns):
            self.host.alarm(min(due_ns), self, Alarm())

    def _set_alarm(self, now_ns: int) -> None:
        deadlines = [
            self.readers.next_deadline_ns,
            self.admission.next_deadline_ns(),
            self._house_ns(),
            self._serving.next_ns if self.consumers else None,
        ]
        dues_ms = [self._tenure.next_ms(), self.consumers.soft.due_ms, self.consumers.retry_ms]
        if not self._due_proposed:
            dues_ms += [shared.next_deadline_ms() for shared in self.state.shared.values()]
        deadlines += [self._stamps.monotonic_ns_at(due_ms) + NS_PER_MS for due_ms in dues_ms if due_ms is not None]
        wanted = min((deadline for deadline in deadlines if deadline is not None), default=None)
        if wanted is not None and (self.alarm_ns is None or wanted < self.alarm_ns):
            self.host.alarm(max(wanted, now_ns), self, Alarm())

    def _house_ns(self) -> int | None:
        """When there is housekeeping to do; None for a partition that has none ahead."""
        if self._release_due:
            return self._release_ns
        due_ms = self.state.retention_due_ms(self.topic.settings)
        due_ns = None if due_ms is None else max(self._retention_ns, self._stamps.monotonic_ns_at(due_ms))
        clean_ms = self._cleaner.due_ms(self.publishing.stamp_ms)
        if clean_ms is None:
            return due_ns
        clean_ns = self._stamps.monotonic_ns_at(clean_ms)
        return clean_ns if due_ns is None else min(due_ns, clean_ns)

    def _stamp(self, now_ns: int) -> int:
        return self._stamps.stamp_ms(now_ns, self._context.clock.wall_ms(), self.state.log_time_ms)

    # the state machine's other calls

    def snapshot(self) -> Steps[bytes]:
        """StateMachine."""
        return self.state.frozen()

    def restore(self, state: bytes) -> Steps[Become]:
        """StateMachine."""
        return partial(self._become, (yield from PartitionState.restored(state)))

    def _become(self, state: PartitionState) -> None:
        assert not self._led, "a leader has everything: nobody sends it a snapshot"
        remains = self.state.become(state)
        discard(remains)  # it is little as a rule
        if remains:
            self._context.tasks.spawn(f"{self.name}/discard", discard_all, remains, self._context.clock)
        self._whole.restored()
        self.consumers.rest()  # what was opened of the former state may not be what is kept now
        self.readers.fail(NotLeader(f"{self.name} is behind here; nothing was read; ask its leader"))
        self._release_due = True

    def live_entries(self) -> Sequence[Range]:
        """StateMachine."""
        return self.state.live_entries()

    def role_changed(self, change: RoleChange) -> None:
        """StateMachine: begin a term with empty soft state, or end all service."""
        change = self._heeding.role_for_now(change, self.group, self.role_changed)
        now_ns = self._context.clock.monotonic_ns()
        if self._led:  # whatever came, that term is over
            self._led = False
            self.failure = self._why_not(change)
            self._end_term(self.refusal(), now_ns)
        self._term = change.term
        self._follows = change.role is Role.FOLLOWER
        if change.role is Role.LEADER and change.ready:
            self.failure, self._led = None, True
            self._begin_term(now_ns)
        else:
            self.failure = self._why_not(change)
        if change.role is Role.FENCED:
            self.readers.fail(self.refusal())
        self._context.standing(self.group, self._led)
        if change.ready or change.role is Role.FENCED:
            self.settled.set()

    def _why_not(self, change: RoleChange) -> PlaitError:
        """Why this replica does not serve."""
        if change.role is not Role.FENCED:
            return NotLeader(f"{self.name} is not led here; nothing was done; try again")
        return self._context.whereabouts.refusal(self.name, self.group)

    def _begin_term(self, now_ns: int) -> None:
        self._stamps.reset()
        self.publishing.begin(self._stamp(now_ns))
        self._due_proposed = False
        self._release_ns = now_ns + RELEASE_INTERVAL_MS * NS_PER_MS
        self._configure()
        self._tenure.begin(self._term, self.publishing.stamp_ms, alone=self._context.alone())
        self._tenure.look()
        self._return_leases_of_the_gone()
        self.movers.begin(self._term)
        self.subscribing.begin(self._term)
        self._cleaner.begin(self._term)
        self._look()

    def _configure(self, _: Any = None) -> None:
        """Have the replicas go by the queue's settings. Once they do, these may be others again."""
        if self._led:
            commands = configuring(self.topic, self.state, self._context)
            self._commands.extend(zip(commands, (_ignore, self._configure)[-len(commands) :], strict=False))

    def _end_term(self, error: PlaitError, now_ns: int) -> None:
        """Answer everyone: what was not proposed failed, what was proposed is unknown."""
        self.publishing.reset(error, now_ns)
        commands, self._commands = self._commands, []
        self._tell((waiter, error) for _, waiter in commands)
        proposed, self._proposed = self._proposed, deque()
        lost = unknown(self.name)
        self._tell((waiter, lost) for waiter in chain.from_iterable(waiters for _, waiters in proposed))
        self.readers.fail(error)
        self.consumers.fail(error)
        self._tenure.begin(0, 0, alone=True)
        self.movers.begin(0)
        self.subscribing.begin(0)
        self._cleaner.begin(0)

    def close(self, error: PlaitError) -> None:
        """End the partition: everyone who waits is answered with the error."""
        messages, self._mailbox = self._mailbox, []
        self.failure = error
        self.stop()  # first: what those who are told now post in turn is refused, not left lying
        self._heeding.close()
        turn_away(messages, error)
        self._end_term(error, self._context.clock.monotonic_ns())
        self._context.standing(self.group, False)
        self.group.stop()
        self.settled.set()

    def summary(self) -> dict[str, Any]:
        """Facts for the log."""
        return {"start": self.state.start_offset, "next": self.state.next_offset, "proposed": len(self._proposed)}

    def _look(self) -> None:
        if not self._scheduled:
            self.post(Look())


def _ignore(_: Any) -> None:
    """Nobody waits for this one."""
