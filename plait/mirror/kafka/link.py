"""Mirrors topics with their configs and groups, in either direction.

"Inbound" is from Kafka to Plait. The base class, `Link`, says what each public method must do.

A `Task` is the work on one topic, and a `Level` measures how far it is copied. `guard(task)` catches a permanent
error and stores it in `task.problem`, which stops only that task.
"""

from __future__ import annotations

import time
from collections import defaultdict
from dataclasses import replace

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewPartitions, NewTopic

from plait.mirror.cluster import in_parts
from plait.mirror.kafka import configs
from plait.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting, results
from plait.mirror.kafka.groups import Groups, list_groups, read_commits
from plait.mirror.kafka.log import KafkaLog
from plait.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.mirror.logs.comparison import Comparison
from plait.mirror.logs.inbound import InboundLogs
from plait.mirror.logs.interface import partitions_of
from plait.mirror.logs.outbound import OutboundLogs, check_origin
from plait.mirror.logs.sizes import preview_log
from plait.mirror_protocol.operations import PartitionStatus
from plait.wire.errors import PlaitError, Unavailable

INTERNAL_TOPICS = ("__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata")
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
        if gateway.cluster_id != context.site.cluster_id:
            raise MirrorError(f"{gateway.url} is not this Plait cluster; give its Kafka address with --gateway")
        self._sampler = KafkaLog(context, self._source, fetch_wait_ms=5)
        """A second reader of the source, for previews and comparisons."""
        self._target_log = KafkaLog(context, self._target, fetch_wait_ms=5)
        reader = KafkaLog(context, self._source, fetch_wait_ms=200)
        copier_class = InboundLogs if context.is_inbound else OutboundLogs
        self._logs = copier_class(self, reader, self._target_log, Comparison(self._sampler, self._target_log))
        self._groups = Groups(context, self._source, self._target, self._logs)
        self._configs_due_s = 0.0

    def translate(self, error: Exception) -> PlaitError:
        cause = error.args[0]
        if cause.code() in _RIGHTS:
            return MirrorError(f"{cause.str().rstrip('.')}; the user needs {_RIGHTS[cause.code()]}")
        return MirrorError(cause.str()) if is_lasting(cause) else Unavailable(cause.str())

    def survey(self) -> list[Item]:
        names = [name for name in self._source.names() if name not in INTERNAL_TOPICS and self.context.wants(name)]
        topics = self._source.describe(names)
        # The identity, which reveals a recreated topic, comes from Kafka in both directions.
        in_kafka = topics if self.context.is_inbound else self._target.describe(names)
        return [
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

    def preview(self, item: Item) -> Preview:
        preview = preview_log(self.context, item, self._sampler, self._target_log)
        described = configs.describe(self._source, [item.name])[item.name]
        for name, value in configs.own_values(described).items():
            if not configs.is_copied(name) or not self._accepts(name, value):
                preview.notes.append(f"the config {name}={value} is not copied")
        if described["message.timestamp.type"].value == "LogAppendTime":
            change = "keep their times, as CreateTime" if self.context.is_inbound else "get new times"
            preview.notes.append(f"it has LogAppendTime: copied records {change}")
        if described["retention.bytes"].value != "-1":
            preview.notes.append("retention.bytes applies to the copy's own size, which compression can change")
        limit_bytes = self.context.site.max_batch_bytes
        if self.context.is_inbound and int(described["max.message.bytes"].value or 0) > limit_bytes:
            preview.notes.append(f"a record above Plait's --max-batch-bytes ({limit_bytes:,}) would stop the copy")
        return preview

    def _accepts(self, name: str, value: str) -> bool:
        """Return whether the target accepts a config, by validating a topic that is never created."""
        topic = NewTopic(f"mirror-{self.context.run}", num_partitions=1, config={name: value})
        futures = self._target.admin.create_topics([topic], validate_only=True, request_timeout=REQUEST_S)
        accepted = results(futures, KafkaError.INVALID_CONFIG)  # empty if the topic failed with that error
        return bool(accepted)

    def notes(self, items: list[Item]) -> list[str]:
        groups = sorted(read_commits(self._source, list_groups(self._source), {item.name for item in items}))
        return [
            f"consumer groups whose offsets follow: {', '.join(groups) or 'none'}",
            "aborted records and transaction markers are left out; the counts include them, and compacted records",
            "not copied: users, ACLs, quotas, replication factors, group configs and share groups' offsets",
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
                        check_origin(task, self._target_log)  # refuses a topic with unrelated records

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

    def stop(self, task: Task) -> None:
        self._logs.stop(task)

    def copy(self) -> None:
        self._logs.copy()

    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        levels = self._logs.measure(tasks)
        if not with_readers:
            return levels
        # `wanted` has the commits that the target should get, by consumer group and partition.
        wanted = self._groups.wanted({partition for task in levels for partition in partitions_of(task)})
        objections = self._groups.objections_to_finishing(wanted)
        # Each topic's committed offsets. If they differ between two measurements, a consumer is still active.
        commits: dict[str, set[object]] = defaultdict(set)
        for group, by_partition in wanted.items():
            for partition, commit in by_partition.items():
                commits[partition.name].add((group, partition, commit))
        return {
            task: replace(level, readers=objections.get(task.name, ""), reader_state=commits[task.name])
            for task, level in levels.items()
        }

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        if is_last or time.monotonic() >= self._configs_due_s:
            self._sync_configs(tasks)
            self._configs_due_s = time.monotonic() + CONFIGS_INTERVAL_S
        self._logs.flush()
        self._groups.sync(
            {partition for task in tasks if task.is_active for partition in partitions_of(task)}, is_last
        )

    def _sync_configs(self, tasks: list[Task]) -> None:
        names = [task.name for task in tasks]
        sources = configs.describe(self._source, names)
        targets = configs.describe(self._target, names)
        for task in tasks:
            changed = configs.changes(
                sources.get(task.name, {}), targets.get(task.name, {}), self.context.is_inbound
            )
            if changed and self._is_same_topic(task):
                with self.guard(task):
                    configs.alter(self._target, task.name, changed)

    def _is_same_topic(self, task: Task) -> bool:
        """Return whether Kafka's topic is still the one that was copied.

        If it was recreated, its retention must not be applied to the copy of the old one.
        """
        kafka_log = self._sampler if self.context.is_inbound else self._target_log
        return kafka_log.identities([task.name]).get(task.name) == task.item.identity

    def compare(self, task: Task) -> list[str]:
        """Describe the differences.

        A "finished" topic has been cut over: its clients now use the target. So it is no difference if the
        target's configs have changed since, or if its groups are further ahead.
        """
        source = configs.describe(self._source, [task.name])[task.name]
        differences = self._logs.compare(task, configs.is_compacted(source))
        is_finished = task.previous is not None and task.previous.stage == "finished"
        if not is_finished:
            target = configs.describe(self._target, [task.name])[task.name]
            differences += [
                f"the config {name} differs" for name in configs.changes(source, target, self.context.is_inbound)
            ]
        for difference in self._groups.differences(self._groups.wanted(set(partitions_of(task)))):
            if not (is_finished and difference.is_further):
                differences.append(str(difference))
        return differences
