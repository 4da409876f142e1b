"""Mirrors topics with their configs and groups, in either direction.

"Inbound" is from Kafka to Plait. The base class, `Link`, says what each public method must do.

A `Task` is the work on one topic, and a `Level` measures how far it is copied. `guard(task)` catches a permanent
error and stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from dataclasses import replace

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewPartitions, NewTopic

from plait.tools.mirror.account import Account
from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.kafka import configs
from plait.tools.mirror.kafka.audit import OPEN_TRANSACTION, KafkaAudit
from plait.tools.mirror.kafka.broker import OFFSETS_TOPIC, KafkaBroker, is_lasting, results
from plait.tools.mirror.kafka.configs import Configs
from plait.tools.mirror.kafka.group_requests import list_groups, read_commits
from plait.tools.mirror.kafka.groups import Groups
from plait.tools.mirror.kafka.log import KafkaLog
from plait.tools.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.tools.mirror.logs.audit import LogAudit
from plait.tools.mirror.logs.inbound import InboundLogs
from plait.tools.mirror.logs.interface import Partition, partitions_of
from plait.tools.mirror.logs.outbound import OutboundLogs
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.mirror.operations import Inspect, PartitionStatus

INTERNAL_TOPICS = (
    OFFSETS_TOPIC,
    "__transaction_state",
    "__share_group_state",
    "__remote_log_metadata",
    "__amazon_msk_canary",
    "__amazon_msk_canary_state",
)
CONFIGS_INTERVAL_S = 5.0
CREATE_TIMEOUT_S = 120.0
TOPICS_PER_CREATE = 50
# The ACLs to ask for after each error. "The way back" is a copy from Plait to Kafka.
_RIGHTS = {
    KafkaError.TOPIC_AUTHORIZATION_FAILED: "Read and DescribeConfigs on the topics, and All for the way back",
    KafkaError.GROUP_AUTHORIZATION_FAILED: "Describe on the groups, and Read for the way back",
}


class KafkaLink(Link):
    ERRORS = (KafkaException,)

    def connect(self) -> None:
        context = self.context
        self._source = KafkaBroker(context.source, context)
        self._target = KafkaBroker(context.target, context)
        is_same_cluster = self._source.cluster_id == self._target.cluster_id
        context.refuse_itself(is_same_cluster)  # raises if it is
        gateway = self._target if context.is_inbound else self._source  # Plait, through its Kafka gateway
        self.check_gateway(gateway.cluster_id == context.site.cluster_id)
        self._sampler = KafkaLog(context, self._source, fetch_wait_ms=5)
        """A second reader of the source, for previews and comparisons."""
        self._target_log = KafkaLog(context, self._target, fetch_wait_ms=5)
        reader = KafkaLog(context, self._source, fetch_wait_ms=200)
        copier_class = InboundLogs if context.is_inbound else OutboundLogs
        self._log_audit = LogAudit(context, self._sampler, self._target_log)
        self._audit = KafkaAudit(context, self._source, self._target, self._sampler, self._log_audit)
        self._logs = copier_class(self, reader, self._target_log, self._log_audit)
        self._groups = Groups(context, self._source, self._target, self._logs)
        self._retention_bytes: dict[Task, int | None] = {}
        self._configs_due_s = 0.0

    def translate(self, error: Exception) -> PlaitError:
        cause = error.args[0]
        if cause.code() in _RIGHTS:
            return MirrorError(f"{cause.str().rstrip('.')}; the user needs {_RIGHTS[cause.code()]}")
        return MirrorError(cause.str()) if is_lasting(cause) else Unavailable(cause.str())

    def survey(self) -> list[Item]:
        listed = set(self._source.names())
        names = sorted(name for name in listed if name not in INTERNAL_TOPICS and self.context.wants(name))
        unlisted = [item for item in self.unlisted(listed, is_queue=False) if self.context.wants(item.name)]
        topics = self._source.describe(names)
        # The identity, which reveals a recreated topic, comes from Kafka in both directions.
        in_kafka = topics if self.context.is_inbound else self._target.describe(names)
        return unlisted + [
            Item(
                name,
                is_queue=False,
                partitions=topic.partitions,
                identity=in_kafka[name].identity if name in in_kafka else "",
                # Kafka Streams deletes the processed records of these topics, so a gap there is no loss.
                is_purged=name.endswith("-repartition"),
            )
            for name, topic in topics.items()
        ]

    def check(self, task: Task) -> None:
        self._log_audit.check_origin(task)
        copy = None if self.context.is_inbound else self._target.describe([task.name]).get(task.name)
        if copy is None and not self.context.is_inbound:
            self._check_may_create(task)
        if copy is not None and copy.partitions > task.item.partitions:
            raise MirrorError(
                f"it has {copy.partitions} partitions in Kafka, not {task.item.partitions}, so keys would go to "
                "other partitions there; add them in Plait too"
            )
        if copy is not None:
            source, target = (configs.describe(each, [task.name]) for each in (self._source, self._target))
            self._config_changes(task, source.get(task.name, {}), target.get(task.name, {}))  # may raise

    def _check_may_create(self, task: Task) -> None:
        """Raise if Kafka would refuse the topic, as it does `a_b` beside `a.b`."""
        topic = NewTopic(task.name, task.item.partitions)
        futures = self._target.admin.create_topics([topic], validate_only=True, request_timeout=CREATE_TIMEOUT_S)
        results(futures, KafkaError.TOPIC_ALREADY_EXISTS)

    def prepare_accounts(self, tasks: list[Task]) -> None:
        self._log_audit.compare_ahead(tasks)

    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        return self._audit.account(tasks, self._groups)

    def preview(self, item: Item) -> Preview:
        return Preview(self._log_audit.mean_bytes(item), self._audit.notes(item))

    def notes(self, items: list[Item]) -> list[str]:
        listed = [group.name for group in list_groups(self._source) if group.has_offsets]
        groups = sorted(read_commits(self._source, listed, {item.name for item in items}).commits)
        return [
            f"consumer groups whose offsets follow: {', '.join(groups) or 'none'}",
            "aborted records and transaction markers are left out; the counts include them, and compacted records",
            "not copied: users, ACLs, quotas, replication factors and group configs",
        ]

    def create(self, tasks: list[Task]) -> None:
        # A new topic in Kafka must accept the largest batch that Plait may hold.
        config = {} if self.context.is_inbound else {"max.message.bytes": str(self.context.site.max_batch_bytes)}
        for part in in_parts(tasks, TOPICS_PER_CREATE):
            existing = self._target.describe([task.name for task in part])
            new = [
                NewTopic(task.name, task.item.partitions, config=config)
                for task in part
                if task.name not in existing
            ]
            futures = self._target.admin.create_topics(new, request_timeout=CREATE_TIMEOUT_S) if new else {}
            for task in part:
                with self.guard(task):
                    if task.name in futures:
                        # Wait for the creation, and ignore that someone else was faster.
                        results({task: futures[task.name]}, KafkaError.TOPIC_ALREADY_EXISTS)
                    if not self.context.is_inbound:
                        task.item.identity = self._target.wait_for(task.name, partitions=1).identity

    def add_partitions(self, task: Task) -> bool:
        count = task.item.partitions
        existing = self._target.wait_for(task.name, partitions=1)  # waits only until the topic exists
        if existing.partitions >= count:
            return False
        request = [NewPartitions(task.name, count)]
        results(self._target.admin.create_partitions(request, request_timeout=CREATE_TIMEOUT_S))
        self._target.wait_for(task.name, count)
        return True

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        self._sync_configs(list(claimed))
        self._logs.start(claimed)
        self._groups.start([task for task in claimed if task.is_active])

    def stop(self, task: Task) -> None:
        self._logs.stop(task)

    def copy(self) -> None:
        self._logs.copy()

    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        levels = self._logs.measure(tasks)
        for task in self._held_by_transactions(levels):
            levels[task] = replace(levels[task], lag_cause=OPEN_TRANSACTION)
        if not with_readers:
            return levels
        # If a topic's commits differ between two measurements, a consumer is still active.
        readers, commits = self._groups.activity(list(levels))
        return {
            task: replace(level, objection=readers.get(task.name, ""), reader_state=commits[task.name])
            for task, level in levels.items()
        }

    def _held_by_transactions(self, levels: dict[Task, Level]) -> set[Task]:
        """Return the tasks with a partition that is copied as far as it can be read, but not to its end."""
        lagging: dict[Partition, tuple[Task, int]] = {}
        for task, level in levels.items():
            for partition, end, position in zip(partitions_of(task), level.ends, level.positions, strict=True):
                if position < end:
                    lagging[partition] = task, position
        held = set()
        for partition, stable_end in self._sampler.stable_ends(lagging).items():
            task, position = lagging[partition]
            if stable_end <= position:
                held.add(task)
        return held

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        if is_last or time.monotonic() >= self._configs_due_s:
            self._sync_configs(tasks)
            if isinstance(self._logs, OutboundLogs):
                self._logs.check_target([task for task in tasks if task.is_active])
            self._configs_due_s = time.monotonic() + CONFIGS_INTERVAL_S
        if is_last:
            self._logs.measure(tasks)  # finds the source's latest deletions
        self._logs.flush()
        self._groups.sync([task for task in tasks if task.is_active], is_last)
        if isinstance(self._logs, OutboundLogs):
            for task in tasks:
                if task.is_active:
                    with self.guard(task):
                        self._follow_trims(task, self._logs)

    def _follow_trims(self, task: Task, logs: OutboundLogs) -> None:
        """Delete Kafka's copies of the records that Plait has deleted. The account reports any that remain."""
        ends = logs.deleted_at_source(task)
        if ends:
            # Plait may have deleted them only because they take more room there. Keep what a group has not read.
            read_ends = self._groups.read_ends(task)
            for partition in ends.keys() & self._near_size_limit(task):
                ends[partition] = min(ends[partition], read_ends.get(partition, 0))
        if not any(ends.values()) or not self._is_same_topic(task):
            return
        logs.check_only_writer(task)
        try:
            self._target_log.trim(ends)
        except KafkaException as error:
            if not is_lasting(error.args[0]):
                raise
            self.context.notice(f"{task.name}: Kafka refuses to delete records: {error.args[0].str()}")
        logs.on_trimmed(ends)

    def _near_size_limit(self, task: Task) -> set[Partition]:
        """Return the partitions that are large enough in Plait for `retention.bytes` to have trimmed them."""
        limit_bytes = self._retention_bytes.get(task)
        if limit_bytes is None:
            return set()
        statuses = self.context.plait.run(Inspect(task.key))
        return {
            Partition(task.name, number)
            for number, status in enumerate(statuses)
            if status.size_bytes >= limit_bytes / 2
        }

    def before_finish(self, tasks: list[Task]) -> None:
        self._groups.note(tasks)

    def _sync_configs(self, tasks: list[Task]) -> None:
        names = [task.name for task in tasks]
        sources = configs.describe(self._source, names)
        targets = configs.describe(self._target, names)
        for task in tasks:
            source = sources.get(task.name, {})
            target = targets.get(task.name, {})
            task.tombstone_retention_s = configs.tombstone_retention_s(source)
            self._retention_bytes[task] = configs.number(source, "retention.bytes")
            if (limit_bytes := configs.number(target, "max.message.bytes")) is not None:
                self._target_log.writer.limits_bytes[task.name] = limit_bytes
            with self.guard(task):
                changed = self._config_changes(task, source, target)
                if changed and self._is_same_topic(task):
                    configs.alter(self._target, task.name, changed)

    def _config_changes(self, task: Task, source: Configs, target: Configs) -> dict[str, str | None]:
        """Return the configs to set. A shorter retention would make Kafka delete records that Plait may keep."""
        changed = self._audit.configs.changes(source, target)
        shortened = self._audit.configs.shortened(source, target)
        if shortened and any(end for _, end in self._target_log.bounds(partitions_of(task)).values()):
            if "cleanup.policy" in shortened and configs.is_compacted(target) and not configs.is_compacted(source):
                raise MirrorError(
                    "Kafka compacts it and Plait does not, so each keeps records that the other removes; "
                    "set its cleanup.policy and retention.ms in Kafka"
                )
            for name in changed.keys() & shortened:
                del changed[name]
                self.context.notice(f"{task.name}: Kafka keeps its own {name}, which keeps more than Plait's")
        return changed

    def _is_same_topic(self, task: Task) -> bool:
        """Return whether Kafka's topic is still the one that was copied.

        If it was recreated, its retention must not be applied to the copy of the old one.
        """
        kafka_log = self._sampler if self.context.is_inbound else self._target_log
        return kafka_log.identities([task.name]).get(task.name) == task.item.identity

    def compare(self, task: Task) -> list[str]:
        """Describe the differences. After the cutover, the target's configs may change."""
        source = configs.describe_one(self._source, task.name)
        differences = self._log_audit.compare(task, configs.is_compacted(source))
        if not task.was_finished:
            target = configs.describe_one(self._target, task.name)
            differences += [f"the config {name} differs" for name in self._config_changes(task, source, target)]
        return differences
