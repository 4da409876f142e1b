"""Mirrors one virtual host's queues and streams, in either direction.

Each queue has a `QueueMover`, and one log copier serves all streams. "Inbound" is from RabbitMQ to Plait. The base
class, `Link`, says what each public method must do.

A `Task` is the work on one queue or stream, and a `Level` measures how far it is copied. `guard(task)` catches a
permanent error and stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from dataclasses import replace

from pika import exceptions

from plait.mirror.amqp.connection import NOT_FOUND, AmqpConnection
from plait.mirror.amqp.definitions import Definitions, Queue, queue_in_plait
from plait.mirror.amqp.publisher import Publisher
from plait.mirror.amqp.queues import QueueMover
from plait.mirror.amqp.streams import POLL_S, StreamLog
from plait.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.mirror.logs.comparison import Comparison
from plait.mirror.logs.inbound import InboundLogs
from plait.mirror.logs.outbound import OutboundLogs, check_origin
from plait.mirror.logs.sizes import preview_log
from plait.mirror_protocol.operations import PartitionStatus
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.plural import plural

PREFETCH_MAX = 1_000
PREFETCH_MIN = 20
PREFETCH_TOTAL = 4_000
"""The prefetch count of all queues together. Each gets an equal share, within the two bounds above."""
HELD_BYTES = 32 << 20
"""The budget for messages that the mirror has received but not yet stored."""
STATISTICS_S = 12.0
"""By default, the management API's counts are at most this old."""
STORING_THREADS = 16
HANDOVER_S = 1.5
"""Time for an earlier mirror to return its unacknowledged messages, so that newer ones do not overtake them."""
SHORT_EXPIRY_MS = 3_600_000
"""A queue that expires after less idle time than this is skipped, unless --only names it."""


class AmqpLink(Link):
    ERRORS = (exceptions.AMQPError, OSError)

    def connect(self) -> None:
        context = self.context
        self._source = AmqpConnection(context.source, context.resources, has_heartbeats=True)
        self._target = AmqpConnection(context.target, context.resources)
        rabbitmq = self._source if context.is_inbound else self._target
        # Fail if the supposed RabbitMQ is this very Plait cluster.
        context.refuse_itself(rabbitmq.cluster_name == context.site.cluster_id)
        self._definitions = Definitions(context, rabbitmq)
        self._queues: dict[str, Queue] = {}
        self._prefetch = PREFETCH_MIN
        self._movers: dict[Task, QueueMover] = {}
        self._pool = context.resources.enter_context(ThreadPoolExecutor(STORING_THREADS))
        self._sampler = StreamLog(self._source)
        """A second reader of the source, for previews and comparisons."""
        self._target_log = StreamLog(self._target)
        copier_class = InboundLogs if context.is_inbound else OutboundLogs
        self._logs = copier_class(
            self, StreamLog(self._source), self._target_log, Comparison(self._sampler, self._target_log)
        )

    def translate(self, error: Exception) -> PlaitError:
        if isinstance(error, exceptions.ChannelClosedByBroker) and error.reply_code != NOT_FOUND:
            return MirrorError(error.reply_text)
        return Unavailable(str(error) or repr(error))

    def survey(self) -> list[Item]:
        context = self.context
        if context.is_inbound:
            queues = self._definitions.list_queues()
        else:  # `context.local` has Plait's own queues and topics
            queues = {name: queue_in_plait(name, local) for name, local in context.local.items()}
        self._queues |= queues
        items = [
            Item(name, is_queue=queue.type != "stream", skipped=self._reason_to_skip(queue))
            for name, queue in queues.items()
            if context.wants(name)
        ]
        count = sum(1 for item in items if not item.skipped)
        self._prefetch = max(PREFETCH_MIN, min(PREFETCH_MAX, PREFETCH_TOTAL // max(1, count)))
        return items

    def _reason_to_skip(self, queue: Queue) -> str:
        context = self.context
        if queue.exclusive or queue.auto_delete or queue.name.startswith("amq."):
            return "it is temporary, so let its clients drain it"
        expires_ms = queue.setting("expires")
        if expires_ms and expires_ms < SHORT_EXPIRY_MS and queue.name not in context.job.only:
            return "its copy would soon expire without a consumer; name it with --only to mirror it"
        if not context.is_inbound and queue.type == "stream" and context.local[queue.name].partitions > 1:
            return "it has several partitions, and a stream has one"
        return ""

    def preview(self, item: Item) -> Preview:
        if not item.is_queue:
            preview = preview_log(self.context, item, self._sampler, self._target_log)
            preview.notes.append(
                "its retention and reads by time count from the copy; offsets stored in the broker stay"
            )
            return preview
        queue = self._queues[item.name]
        counts = self._source.inspect(item.name)
        preview = Preview(counts.message_count if counts else 0, queue.message_bytes)
        if counts and counts.consumer_count:
            preview.notes.append("its consumers share the messages with the mirror")
        if queue.setting("single-active-consumer"):
            preview.notes.append("the mirror gets nothing while another consumer is active")
        if queue.setting("max-length") or queue.setting("max-length-bytes"):
            preview.notes.append("its length limit also applies to the copy, so move its consumers first")
        if queue.setting("expires"):
            preview.notes.append("the copy expires with its messages if it has no consumer")
        if queue.type == "quorum":
            preview.notes.append("each stop of the mirror counts toward its delivery limit")
        return preview

    def notes(self, items: list[Item]) -> list[str]:
        if not self.context.is_inbound:
            return [
                "messages keep their routing keys, but arrive through the default exchange or from-plait.QUEUE",
                "TTLs start again; missing queues are created, but no exchanges or bindings",
                "the user needs the tag impersonator for messages with another user_id",
            ]
        # The dry run creates nothing, but reports the definitions that Plait would not import.
        self._definitions.create([item.name for item in items if not item.skipped], dry_run=True)
        return [
            f"a message above --max-record-bytes ({self.context.site.max_record_bytes:,}) would stop its queue",
            "delivery counts start again, and so do TTLs, unless RabbitMQ stamps messages with timestamp_in_ms",
            "not copied: users and permissions (see `plait import rabbitmq`), and what delayed exchanges hold",
        ]

    def create(self, tasks: list[Task]) -> None:
        if self.context.is_inbound:
            self._create_in_plait(tasks)
            return
        for task in tasks:
            with self.guard(task):
                if self._target.inspect(task.name) is None:
                    self._create_in_rabbitmq(self._queues[task.name])
                elif not task.item.is_queue:
                    check_origin(task, self._target_log)  # raises if the stream there has unrelated messages

    def _create_in_rabbitmq(self, queue: Queue) -> None:
        if queue.setting("dead-letter-exchange"):
            raise MirrorError("RabbitMQ lacks it; declare it there first, with the routes of its dead letters")
        with self._target.short_channel() as channel:
            channel.queue_declare(queue.name, durable=queue.durable, arguments=queue.arguments)
        self.context.notice(f"created {queue.name} at {self.context.target.url}, without bindings")

    def _create_in_plait(self, tasks: list[Task]) -> None:
        refused = self._definitions.create([task.name for task in tasks]) if tasks else {}
        for task in tasks:
            task.problem = refused.get(task.name, "")

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        queues = [task for task in claimed if task.item.is_queue]
        # `task.previous` is Plait's record of an earlier mirror. In the stage "following", that mirror has not
        # finished, and may still be running.
        if any(task.previous and task.previous.stage == "following" for task in queues):
            time.sleep(HANDOVER_S)
        self._logs.start({task: statuses for task, statuses in claimed.items() if not task.item.is_queue})
        for task in queues:
            queue = self._queues.get(task.name, Queue(task.name))
            with self.guard(task):
                may_reject = str(queue.setting("overflow")).startswith("reject")
                # Only a mover that copies to RabbitMQ publishes over AMQP.
                publisher = None if self.context.is_inbound else Publisher(self._target, task.name, may_reject)
                self._movers[task] = QueueMover(
                    self.context,
                    task,
                    self._source,
                    self._prefetch_for(queue),
                    publisher,
                    queue.setting("message-ttl"),
                )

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
        for task in tasks:
            if task.item.is_queue:
                with self.guard(task):
                    levels[task] = self._movers[task].measure()
        if with_readers and any(level.readers for level in levels.values()):
            self._ignore_dead_consumers(levels)
        return levels

    def _ignore_dead_consumers(self, levels: dict[Task, Level]) -> None:
        """Clear `Level.readers`, the text about a queue's other consumers, if those consumers are all dead.

        A quorum queue still counts the consumers of a node that is down. The management API lists only the live
        ones. But it learns of a new consumer late, so its list counts only STATISTICS_S after the last change.
        """
        listed = self._definitions.consumer_tags()
        for task, mover in self._movers.items():
            is_list_current = time.monotonic() - mover.consumers_changed_s > STATISTICS_S
            if task in levels and is_list_current and listed.get(task.name) == [mover.consumer_tag]:
                levels[task] = replace(levels[task], readers="")

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        # Just before the cutover, copy the bindings that were added since the mirror started.
        if is_last and tasks and self.context.is_inbound and not self.context.job.once:
            self._definitions.create([task.name for task in tasks])

    def find_hidden(self, tasks: list[Task]) -> dict[Task, str]:
        """Find the queues of which other clients hold unacknowledged messages.

        Only the management API counts those. Its counts lag, and may include the mirror's own deliveries, so a
        queue is reported only if its count stays above zero for STATISTICS_S.
        """
        deadline_s = time.monotonic() + STATISTICS_S
        suspects = [task for task in tasks if task.item.is_queue and self.context.is_inbound]
        while suspects:
            queues = self._definitions.list_queues()
            suspects = [
                task for task in suspects if task.name in queues and queues[task.name].messages_unacknowledged
            ]
            if time.monotonic() > deadline_s:
                break
            next_poll_at_s = time.monotonic() + 0.5
            while suspects and time.monotonic() < next_poll_at_s:
                self.copy()
        return dict.fromkeys(suspects, "a client of the source holds unacknowledged messages")

    def compare(self, task: Task) -> list[str]:
        if not task.item.is_queue:
            return self._logs.compare(task, is_compacted=False)
        differences = []
        counts = self._source.inspect(task.name)
        if counts is not None and counts.message_count:
            differences.append(f"the source still has {plural(counts.message_count, 'message')}")
        if self._target.inspect(task.name) is None:
            differences.append("the target lacks it")
        return differences
