"""Copies the committed offsets of consumer groups.

An offset is never beyond what is copied. A group that has gone further in the target is not moved back.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition

from plait.mirror.context import Context
from plait.mirror.kafka.broker import REQUEST_S, KafkaBroker, results
from plait.mirror.logs.copier import LogCopier
from plait.mirror.logs.interface import Partition

_HAS_MEMBERS = (KafkaError.UNKNOWN_MEMBER_ID, KafkaError.REBALANCE_IN_PROGRESS, KafkaError.ILLEGAL_GENERATION)


class Commit(NamedTuple):
    offset: int
    metadata: str


Commits = dict[str, dict[Partition, Commit]]
"""By group."""


def list_groups(broker: KafkaBroker) -> list[str]:
    listed = broker.admin.list_consumer_groups(request_timeout=REQUEST_S).result()
    if listed.errors:
        raise KafkaException(listed.errors[0])
    return list({each.group_id for each in listed.valid if each.group_id})


def read_commits(broker: KafkaBroker, groups: Collection[str], topics: Collection[str]) -> Commits:
    futures: dict[str, Any] = {}
    for group in groups:
        request = [ConsumerGroupTopicPartitions(group)]
        futures |= broker.admin.list_consumer_group_offsets(request, request_timeout=REQUEST_S)
    commits: Commits = {}
    for group, found in results(futures, KafkaError.GROUP_ID_NOT_FOUND).items():
        for each in found.topic_partitions or ():
            if each.error is not None:
                raise KafkaException(each.error)
            if each.topic in topics and each.offset >= 0:
                commit = Commit(each.offset, each.metadata or "")
                commits.setdefault(group, {})[Partition(each.topic, each.partition)] = commit
    return commits


def groups_with_members(broker: KafkaBroker, groups: list[str]) -> dict[str, str]:
    """Return one group for each topic that members are reading."""
    futures = broker.admin.describe_consumer_groups(groups, request_timeout=REQUEST_S) if groups else {}
    readers: dict[str, str] = {}
    for group, found in results(futures, KafkaError.GROUP_ID_NOT_FOUND).items():
        for member in found.members:
            readers |= {each.topic: group for each in member.assignment.topic_partitions}
    return readers


class Groups:
    def __init__(self, context: Context, source: KafkaBroker, target: KafkaBroker, logs: LogCopier) -> None:
        self._context = context
        self._source = source
        self._target = target
        self._logs = logs
        self._copied: dict[tuple[str, Partition], Commit] = {}

    def _wanted(self, partitions: set[Partition]) -> Commits:
        commits = read_commits(self._source, list_groups(self._source), {name for name, _ in partitions})
        wanted: Commits = {}
        for group, found in commits.items():
            for partition in found.keys() & partitions:
                offset, metadata = found[partition]
                wanted.setdefault(group, {})[partition] = Commit(self._logs.translate(partition, offset), metadata)
        return wanted

    def sync(self, partitions: set[Partition], is_last: bool) -> None:
        """The last time, also renew offsets that have expired or were deleted in the target."""
        changed: Commits = {}
        for group, commits in self._wanted(partitions).items():
            for partition, commit in commits.items():
                if is_last or commit != self._copied.get((group, partition)):
                    changed.setdefault(group, {})[partition] = commit
        current = read_commits(self._target, changed, {name for name, _ in partitions})
        for group, commits in changed.items():
            self._sync_group(group, commits, current.get(group, {}))

    def _sync_group(self, group: str, wanted: dict[Partition, Commit], current: dict[Partition, Commit]) -> None:
        request = []
        for partition, commit in wanted.items():
            old = current.get(partition)
            if old == commit:
                continue
            if old is None or old.offset < commit.offset or old == self._copied.get((group, partition)):
                request.append(TopicPartition(*partition, commit.offset, commit.metadata))
            elif old.offset > commit.offset:
                self._context.notice(
                    f"group {group} is further in {partition.name} at {self._target.url}, and stays there"
                )
        if not request or self._commit(group, request):
            self._copied.update(((group, partition), commit) for partition, commit in wanted.items())
        else:
            self._context.notice(f"group {group} has members at {self._target.url}, so its offsets cannot follow")

    def _commit(self, group: str, offsets: list[TopicPartition]) -> bool:
        request = [ConsumerGroupTopicPartitions(group, offsets)]
        found = results(
            self._target.admin.alter_consumer_group_offsets(request, request_timeout=REQUEST_S), *_HAS_MEMBERS
        )
        if group not in found:
            return False
        errors = [each.error for each in found[group].topic_partitions if each.error is not None]
        if errors and errors[0].code() not in _HAS_MEMBERS:
            raise KafkaException(errors[0])
        return not errors

    def differences(self, partitions: set[Partition], may_be_further: bool) -> Iterator[tuple[str, str]]:
        """Yield a topic and a description for each offset that differs."""
        wanted = self._wanted(partitions)
        current = read_commits(self._target, wanted, {name for name, _ in partitions})
        for group, commits in sorted(wanted.items()):
            for partition, commit in sorted(commits.items()):
                found = current.get(group, {}).get(partition)
                if (
                    found is None
                    or found.offset < commit.offset
                    or (found.offset > commit.offset and not may_be_further)
                ):
                    has = "no offset" if found is None else f"offset {found.offset}"
                    yield (
                        partition.name,
                        f"group {group} has {has} in copied partition {partition.number}, not {commit.offset}",
                    )
