"""Mirrors one virtual host's queues and streams, in either direction.

Each queue has a `QueueMover`, and one log copier serves all streams. "Inbound" is from RabbitMQ to Plait. The base
class, `Link`, says what each public method must do.

A `Task` is the work on one queue or stream, and a `Level` measures how far it is copied. `guard(task)` catches a
permanent error and stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import replace
from functools import cache, partial

from pika import exceptions

from plait.tools.mirror import keeping
from plait.tools.mirror.account import Account
from plait.tools.mirror.amqp import safety
from plait.tools.mirror.amqp.accounts import UNAVAILABLE, QueueAccounts
from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.bursts import Bursts
from plait.tools.mirror.amqp.connection import ACCESS_REFUSED, CONNECTION_FORCED, NOT_FOUND, AmqpConnection
from plait.tools.mirror.amqp.definitions import Definitions
from plait.tools.mirror.amqp.queues import QueueMover
from plait.tools.mirror.amqp.rabbitmq import RabbitMq
from plait.tools.mirror.amqp.streams import POLL_S, REPLICATED_COUNT_S, StreamLog
from plait.tools.mirror.amqp.target_queue import TargetQueue
from plait.tools.mirror.amqp.topology import Queue, Topology
from plait.tools.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.tools.mirror.logs.audit import LogAudit
from plait.tools.mirror.logs.coverage import account_of
from plait.tools.mirror.logs.inbound import InboundLogs
from plait.tools.mirror.logs.outbound import OutboundLogs
from plait.tools.mirror.queue_accounts import check_moved_safely
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.mirror.operations import PartitionStatus
from plait.wire.mirror.queue_rules import QueueRules
from plait.wire.queue_arguments import interval_ms

PREFETCH_MAX = 1_000
PREFETCH_MIN = 20
PREFETCH_TOTAL = 4_000
"""The prefetch count of all queues together. Each gets an equal share, within the two bounds above."""
HELD_BYTES = 32 << 20
"""The budget for messages that the mirror has received but not yet stored."""
STATISTICS_S = 12.0
"""By default, the management API's statistics are at most this old."""
STORING_THREADS = 16
HANDOVER_S = 1.5
"""Time for RabbitMQ to requeue an earlier connection's messages, so that newer ones do not overtake them."""
SHORT_EXPIRY_MS = 3_600_000
"""A queue that expires after less idle time than this is skipped, unless --only names it, or it only delays."""


class AmqpLink(Link):
    ERRORS = (exceptions.AMQPError, OSError)

    def connect(self) -> None:
        context = self.context
        self._source = AmqpConnection(context.source, context.resources, has_heartbeats=True)
        self._target = AmqpConnection(context.target, context.resources)
        rabbitmq = self._source if context.is_inbound else self._target
        # Fail if the supposed RabbitMQ is this very Plait cluster.
        context.refuse_itself(rabbitmq.cluster_name == context.site.cluster_id)
        gateway = self._target if context.is_inbound else self._source
        self.check_gateway(gateway.cluster_name == context.site.cluster_id)
        self._target.on_blocked = lambda cause: setattr(context, "blocked_by", cause)
        self._rabbitmq = RabbitMq(context, rabbitmq)
        self._definitions = Definitions(context)
        self._brokers: Brokers
        self._planned_target: Topology
        """These two are set by `survey`."""
        self._refusals: dict[str, str] = {}
        """By queue, why the target's settings are unsafe, as far as that is known since `_read_brokers`."""
        self._prefetch = PREFETCH_MIN
        self._movers: dict[Task, QueueMover] = {}
        self._copied_when_read: dict[Task, int] = {}
        self._pool = context.resources.enter_context(ThreadPoolExecutor(STORING_THREADS))
        target_log = StreamLog(self._target, self._reads_leader)
        self._log_audit = LogAudit(context, StreamLog(self._source), StreamLog(self._target))
        copier_class = InboundLogs if context.is_inbound else OutboundLogs
        self._logs = copier_class(self, StreamLog(self._source), target_log, self._log_audit)

    def translate(self, error: Exception) -> PlaitError:
        if isinstance(error, exceptions.ChannelClosedByBroker) and error.reply_code != NOT_FOUND:
            advice = "; give the mirror's user the tag impersonator" if "user_id" in error.reply_text else ""
            return MirrorError(error.reply_text + advice)
        return Unavailable(str(error) or repr(error))

    def _read_brokers(self) -> None:
        self._copied_when_read = {task: task.copied for task in self._movers}
        self._brokers = Brokers(self.context, self._rabbitmq.read())
        self._refusals = {}

    def survey(self) -> list[Item]:
        self._read_brokers()
        items = [
            Item(name, is_queue=queue.type != "stream", skipped=self._reason_to_skip(queue))
            for name, queue in self._brokers.source_queues.items()
            if self.context.wants(name)
        ]
        names = [item.name for item in items if not item.skipped]
        self._planned_target = self._brokers.planned_target(names)
        self._prefetch = max(PREFETCH_MIN, min(PREFETCH_MAX, PREFETCH_TOTAL // max(1, len(names))))
        return items

    def _reason_to_skip(self, queue: Queue) -> str:
        context = self.context
        rules = queue.rules
        if rules.is_temporary or queue.name.startswith("amq."):
            return "it is temporary, so let its clients drain it"
        if purpose := queue.arguments.get("x-internal-purpose"):
            return f"RabbitMQ uses it for {purpose}, so let that drain it"
        expires_soon = rules.expires_ms is not None and rules.expires_ms < SHORT_EXPIRY_MS
        if expires_soon and not keeping.is_delay_queue(rules) and queue.name not in context.job.only:
            return "its copy would soon expire without a consumer; name it with --only to mirror it"
        if not context.is_inbound and queue.type == "stream" and context.local[queue.name].partitions > 1:
            return "it has several partitions, and a stream has one"
        return ""

    def check(self, task: Task) -> None:
        in_rabbitmq = self._brokers.listed.queues.get(task.name)
        if in_rabbitmq is not None and in_rabbitmq.is_unavailable:
            raise MirrorError(UNAVAILABLE)
        if reason := safety.unfit_original(self.context, self._brokers, task.name):
            raise MirrorError(reason)
        if not task.item.is_queue:
            if reason := safety.hidden_batches(self.context, self._brokers) or self._too_small_stream(task):
                raise MirrorError(reason)
            if in_rabbitmq is not None:
                self._check_has_replica(task.name)
            self._log_audit.check_origin(task)
            return
        reason = safety.unknown_route(self.context, self._brokers, task.name)
        reason = reason or self._planned_refusal(task)
        reason = reason or safety.low_delivery_limit(self.context, self._brokers, task.name)
        reason = reason or safety.unknown_binding_order(self.context, self._brokers, task.name)
        if reason:
            raise MirrorError(reason)
        rules = self._source_queue(task.name).rules
        if keeping.is_delay_queue(rules) and self._has_ready_messages(task.name):
            self._bursts().check_may_hold(task.name, rules.ttl_ms, ends_soon=self.context.job.once)

    def _reads_leader(self, name: str) -> bool:
        """A stream's count also has its consumers' stored offsets, so only a follower is behind if it has less."""
        stream = self._brokers.listed.queues.get(name)
        return stream is not None and self._rabbitmq.is_connected_to(stream.leader)

    def _check_has_replica(self, name: str) -> None:
        """Raise unless a stream can be read. Only a node of RabbitMQ that has a replica serves it."""
        rabbitmq = self._source if self.context.is_inbound else self._target
        with rabbitmq.for_requests.short_channel() as channel:
            channel.basic_qos(prefetch_count=1)
            channel.basic_consume(name, lambda *_: None)

    def _too_small_stream(self, task: Task) -> str:
        """On the way back, return why RabbitMQ's stream would delete messages that Plait keeps, or ""."""
        original = self._brokers.listed.queues.get(task.name)
        if self.context.is_inbound or self.context.job.force or original is None:
            return ""
        limit_bytes = original.setting("max-length-bytes")
        size_bytes = sum(status.size_bytes for status in self.context.inspect_queue(task.name))
        if limit_bytes is None or size_bytes <= limit_bytes:
            return ""
        in_plait_bytes = self.context.local[task.name].retention_bytes
        if in_plait_bytes is not None and in_plait_bytes <= limit_bytes:
            return ""
        return (
            f"it has {size_bytes:,} bytes in Plait, and RabbitMQ keeps {limit_bytes:,}; raise its max-length-bytes"
        )

    def _has_ready_messages(self, name: str) -> bool:
        counts = self._source.inspect(name)
        return counts is not None and counts.message_count > 0

    def _bursts(self) -> Bursts:
        return Bursts(self.context, self._brokers, cache(partial(self._has_consumers, self._target)))

    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        self.context.refresh()
        self._read_brokers()
        queues = QueueAccounts(self.context, self._brokers, self._source, tasks)
        accounts = {}
        for task, coverages in self._log_audit.cover([task for task in tasks if not task.item.is_queue]).items():
            accounts[task] = account_of(task, coverages, needs={}, lag_causes={})
            queues.add_arrivals(accounts[task], task)
            readable = sum(len(range(*each.source)) for each in coverages.values())
            queues.add_unreplicated(accounts[task], task, readable, self._reads_leader)
            accounts[task].doubts += self._retention_doubts(task)
        for task in tasks:
            if task.item.is_queue:
                with self.guard(task):
                    accounts[task] = queues.of_queue(task)
                    # Its next messages, after the switch, must be as safe as those that have moved.
                    if task.run:
                        refusal = self._refusal(task.name)
                    else:
                        refusal = "" if task.was_finished or task.item.skipped else self._planned_refusal(task)
                    accounts[task].doubts += [refusal] if refusal else []
        return accounts

    def _retention_doubts(self, task: Task) -> list[str]:
        if not self.context.is_inbound or task.was_finished:
            return []
        stream = self._source_queue(task.name)
        ages = stream.arguments.get("x-max-age"), (stream.effective_policy_definition or {}).get("max-age")
        age_ms = min(filter(None, (interval_ms(age) for age in ages if isinstance(age, str))), default=None)
        copy = self.context.local.get(task.name)
        return keeping.retention_doubts(copy, age_ms, stream.setting("max-length-bytes"))

    def count_delay_s(self) -> float:
        listed = self._brokers.listed
        has_replicated_queue = any(queue.type != "classic" for queue in listed.queues.values())
        has_old_counts = self.context.is_inbound and has_replicated_queue and not listed.unreadable
        return REPLICATED_COUNT_S if has_old_counts else 0.0

    def preview(self, item: Item) -> Preview:
        if not item.is_queue:
            note = "its retention and reads by time count from the copy; offsets stored in the broker stay"
            return Preview(self._log_audit.mean_bytes(item), [note])
        queue = self._source_queue(item.name)
        if self.context.is_inbound:
            self._check_may_consume(item.name)
        preview = Preview()
        if queue.message_bytes is not None:
            preview.mean_bytes = queue.message_bytes // max(1, queue.messages or 0)
        if self._has_consumers(self._source, item.name):
            preview.notes.append("its consumers share the messages with the mirror")
        if queue.setting("single-active-consumer"):
            preview.notes.append("the mirror gets nothing while another consumer is active")
        if queue.setting("max-length") or queue.setting("max-length-bytes"):
            preview.notes.append("its length limit also applies to the copy, so move its consumers first")
        if keeping.may_expire_with_messages(queue.rules, is_renewed=True):
            preview.notes.append("its copy expires when unused, so it is moved only to a consumer, or by --once")
        if keeping.is_delay_queue(queue.rules):
            preview.notes.append(self._note_on_delay(queue))
        if queue.rules.max_deliveries is not None:
            preview.notes.append("each stop of the mirror counts toward its delivery limit")
        in_target = self._planned_target.queues.get(item.name, QueueRules())
        if in_target.max_deliveries and not self._brokers.source.queues[item.name].max_deliveries:
            preview.notes.append(
                f"only its copy gives up on a message, after {in_target.max_deliveries} deliveries"
            )
        return preview

    def _note_on_delay(self, queue: Queue) -> str:
        if later := self._bursts().queue_at_risk(queue.name, queue.rules.ttl_ms):
            return f"because of the limits of {later}, the mirror must run until its messages are due"
        return "its TTLs start again; if it is a delay queue, --exclude it to keep its jobs on time"

    def _check_may_consume(self, name: str) -> None:
        """Raise if the user may not read a queue. RabbitMQ checks that before it refuses the invalid priority."""
        try:
            with self._source.for_requests.short_channel() as channel:
                channel.basic_consume(name, lambda *_: None, arguments={"x-priority": "invalid"})
        except exceptions.ChannelClosedByBroker as error:
            if error.reply_code == ACCESS_REFUSED and "exclusive" not in error.reply_text:
                raise

    def notes(self, items: list[Item]) -> list[str]:
        if not self.context.is_inbound:
            notes = [
                "messages keep their routing keys, but arrive through the default exchange or from-plait.QUEUE",
                "TTLs start again; missing queues are created, but no exchanges or bindings",
                "the user needs the tag impersonator for messages with another user_id",
                safety.unknown_limits(self.context, self._brokers),
            ]
            return list(filter(None, notes))
        # The dry run creates nothing, but reports the definitions that Plait would not import.
        self._definitions.create(self._brokers, [item.name for item in items if not item.skipped], dry_run=True)
        return [
            f"a message above --max-record-bytes ({self.context.site.max_record_bytes:,}) would stop its queue",
            "delivery counts and TTLs start again",
            "not copied: users and permissions (see `plait import rabbitmq`)",
        ]

    def create(self, tasks: list[Task]) -> None:
        if self.context.is_inbound:
            refused = self._definitions.create(self._brokers, [task.name for task in tasks]) if tasks else {}
            for task in tasks:
                task.problem = refused.get(task.name, "")
        else:
            for task in tasks:
                with self.guard(task):
                    if self._target.inspect(task.name) is None:
                        self._create_in_rabbitmq(self._source_queue(task.name))
        if tasks:
            self.context.refresh()
            self._read_brokers()

    def _source_queue(self, name: str) -> Queue:
        return self._brokers.source_queues.get(name) or Queue(name)

    def _create_in_rabbitmq(self, queue: Queue) -> None:
        # RabbitMQ closes the connection of a declaration that needs a feature which it has turned off.
        with ExitStack() as resources:
            channel = AmqpConnection(self.context.target, resources).channel()
            try:
                channel.queue_declare(queue.name, durable=queue.durable, arguments=queue.arguments)
            except exceptions.ConnectionClosedByBroker as error:
                if error.reply_code == CONNECTION_FORCED:  # its node is stopping
                    raise
                raise MirrorError(f"RabbitMQ refuses to create it; declare it there: {error.reply_text}") from None
        self.context.notice(f"created {queue.name} at {self.context.target.url}, without bindings")

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        queues = [task for task in claimed if task.item.is_queue]
        if self.context.is_inbound and any(task.follows_connection for task in queues):
            time.sleep(HANDOVER_S)
        self._logs.start({task: statuses for task, statuses in claimed.items() if not task.item.is_queue})
        for task in queues:
            queue = self._source_queue(task.name)
            target = TargetQueue(self.context, task, self._target, self._rabbitmq)
            self._movers[task] = QueueMover(
                self.context, task, self._source, queue, self._prefetch_for(queue), target
            )
        self._measure_queues(queues)  # starts the consumers

    def _prefetch_for(self, queue: Queue) -> int:
        """Return a prefetch count at which messages of the queue's mean size take about HELD_BYTES at most."""
        if not (queue.messages and queue.message_bytes):
            return self._prefetch
        messages_in_budget = HELD_BYTES * queue.messages // queue.message_bytes
        return min(self._prefetch, 2 + messages_in_budget)  # at least 2, however large the messages are

    def stop(self, task: Task) -> None:
        self._logs.stop(task)
        if task in self._movers:
            with self.guard(task):
                self._movers.pop(task).close()

    def copy(self) -> None:
        # `mover.storing` is the future of the write that the mover has in progress.
        storing = [mover.storing for mover in self._movers.values() if mover.storing is not None]
        if storing and sum(mover.held_bytes for mover in self._movers.values()) > HELD_BYTES:
            # Too much is in memory, so receive nothing more, and wait for a write.
            wait(storing, timeout=POLL_S, return_when=FIRST_COMPLETED)
        elif self._logs.has_tasks:
            self._logs.copy()  # the streams share the queues' connection, so this receives for both
        else:
            self._source.receive(POLL_S)
        for task, mover in self._movers.items():
            with self.guard(task):
                mover.step(self._pool)

    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        levels = self._logs.measure([task for task in tasks if not task.item.is_queue])
        levels |= self._measure_queues([task for task in tasks if task.item.is_queue])
        if with_readers and any(level.objection for level in levels.values()):
            self._ignore_dead_consumers(levels)
        return levels

    def _measure_queues(self, tasks: list[Task]) -> dict[Task, Level]:
        """Measure each queue, and let its mover take messages only while that is safe."""
        movers = {task.name: mover for task, mover in self._movers.items()}

        def has_source_consumers(name: str) -> bool:
            return movers[name].other_consumers > 0 if name in movers else self._has_consumers(self._source, name)

        bursts = self._bursts()
        levels = {}
        for task in tasks:
            mover = self._movers[task]
            mover.target.rules = self._brokers.target.queues.get(task.name, QueueRules())
            mover.target.in_rabbitmq = self._brokers.listed.queues.get(task.name) or Queue(task.name)
            with self.guard(task):
                mover.count_consumers()
                refusal = self._refusal(task.name) and self._planned_refusal(task)
                check_moved_safely(task, refusal, self._copied_when_read.get(task, task.copied))
                hold = self._refusal(task.name) or safety.no_room(self._brokers, task.name)
                hold = hold or safety.missing_consumer(
                    self.context, self._brokers, task.name, has_source_consumers, bursts.has_target_consumers
                )
                levels[task] = self._measure_mover(mover, hold, bursts)
        return levels

    def _measure_mover(self, mover: QueueMover, hold: str, bursts: Bursts) -> Level:
        name = mover.task.name
        delay_ms = mover.target.rules.ttl_ms
        queue_burst = "" if hold or delay_ms is None else bursts.reason_to_hold(name, delay_ms)
        own_ttl_burst = bursts.reason_to_hold(name, delay_ms=None)
        level = mover.measure(hold or queue_burst, own_ttl_hold=own_ttl_burst)
        is_held_until_due = queue_burst or (not hold and own_ttl_burst and mover.is_held_by(own_ttl_burst))
        if level.lag and is_held_until_due:
            # --once gives up by itself, and an error here would make the next mirror need --force.
            bursts.check_may_hold(name, delay_ms if queue_burst else None, ends_soon=False)
        return level

    def _refusal(self, name: str) -> str:
        """Return why the target's current settings are unsafe for a queue's messages, or ""."""
        if name not in self._refusals:
            reason = safety.reason_to_refuse(self.context, self._brokers, self._brokers.target, name)
            self._refusals[name] = reason or safety.unknown_limits(self.context, self._brokers)
        return self._refusals[name]

    def _has_consumers(self, broker: AmqpConnection, name: str) -> bool:
        counts = broker.inspect(name)
        return counts is not None and counts.consumer_count > 0

    def _ignore_dead_consumers(self, levels: dict[Task, Level]) -> None:
        """Clear `Level.objection`, the text about a queue's other consumers, if those consumers are all dead.

        A quorum queue still counts the consumers of a node that is down. The management API lists only the live
        ones. But it learns of a new consumer late, so its list counts only STATISTICS_S after the last change.
        """
        listed = self._rabbitmq.consumer_tags()
        for task, mover in self._movers.items():
            is_list_current = time.monotonic() - mover.consumers_changed_s > STATISTICS_S
            if task in levels and is_list_current and listed.get(task.name) == [mover.consumer_tag]:
                levels[task] = replace(levels[task], objection="")

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Copy the bindings that were added since the mirror started, at the cutover or if a queue needs them."""
        if not self.context.is_inbound:
            return
        if is_last and not self.context.job.once:
            self._read_brokers()
            names = [task.name for task in tasks]
        else:
            names = [
                task.name for task in tasks if self._refusals.get(task.name) and not self._planned_refusal(task)
            ]
        if names:
            self._definitions.create(self._brokers, names)
            self.context.refresh()
            self._read_brokers()

    def _planned_refusal(self, task: Task) -> str:
        """Return why a queue would be unsafe even after the mirror has created what the target lacks, or ""."""
        return safety.reason_to_refuse(self.context, self._brokers, self._planned_target, task.name)

    def compare(self, task: Task) -> list[str]:
        return [] if task.item.is_queue else self._log_audit.compare(task, is_compacted=False)
