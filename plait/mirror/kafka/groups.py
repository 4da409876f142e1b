"""Copies the committed offsets of consumer groups.

An offset in the target never points beyond the records that are copied. A group whose own consumers have gone
further in the target is not moved back. To "finish" is to cut over to the target.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition

from plait.mirror.context import Context
from plait.mirror.kafka.broker import REQUEST_S, KafkaBroker, results
from plait.mirror.kafka.commit_metadata import Commit, has_metadata
from plait.mirror.logs.copier import LogCopier
from plait.mirror.logs.interface import Partition

_HAS_MEMBERS_CODES = (
    KafkaError.UNKNOWN_MEMBER_ID,
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.ILLEGAL_GENERATION,
)


Commits = dict[str, dict[Partition, Commit]]
"""Committed offsets, by group and then by partition."""


def list_groups(broker: KafkaBroker) -> list[str]:
    listed = broker.admin.list_consumer_groups(request_timeout=REQUEST_S).result()
    if listed.errors:
        raise KafkaException(listed.errors[0])
    return list({group.group_id for group in listed.valid if group.group_id})


def read_commits(broker: KafkaBroker, groups: Collection[str], topics: Collection[str]) -> Commits:
    futures: dict[str, Any] = {}
    for group in groups:
        request = [ConsumerGroupTopicPartitions(group)]
        futures |= broker.admin.list_consumer_group_offsets(request, request_timeout=REQUEST_S)
    commits: Commits = {}
    # `results` leaves out the groups that fail with this error.
    for group, response in results(futures, KafkaError.GROUP_ID_NOT_FOUND).items():
        wanted = []
        for committed in response.topic_partitions or ():
            if committed.error is not None:
                raise KafkaException(committed.error)
            if committed.topic in topics and committed.offset >= 0:
                wanted.append(committed)
        if wanted:
            commits[group] = _with_metadata(broker, group, wanted)
    return commits


def _with_metadata(broker: KafkaBroker, group: str, committed: list[Any]) -> dict[Partition, Commit]:
    """Convert confluent-kafka's offsets to commits.

    That library corrupts an offset's metadata. So if there is any, a separate `metadata_client` reads it again.
    """
    commits = {Partition(entry.topic, entry.partition): Commit(entry.offset, "") for entry in committed}
    if not (any(map(has_metadata, committed)) and _handles_metadata(broker, group)):
        return commits
    reread = broker.metadata_client.read(group)
    return {partition: reread.get(partition, commit) for partition, commit in commits.items()}


def _handles_metadata(broker: KafkaBroker, group: str) -> bool:
    """Return whether offset metadata can be read and written at the broker. If not, tell the operator."""
    if not broker.metadata_client.can_log_in:
        broker.notice(f"the metadata of group {group}'s offsets cannot be copied with this kind of login")
    return broker.metadata_client.can_log_in


def topics_being_read(broker: KafkaBroker, groups: Collection[str]) -> dict[str, set[str]]:
    """Return, by group, the topics that are assigned to its members."""
    futures = broker.admin.describe_consumer_groups(list(groups), request_timeout=REQUEST_S) if groups else {}
    topics: dict[str, set[str]] = {group: set() for group in groups}
    for group, description in results(futures, KafkaError.GROUP_ID_NOT_FOUND).items():
        for member in description.members:
            topics[group].update(partition.topic for partition in member.assignment.topic_partitions)
    return topics


class Difference(NamedTuple):
    """A group's offset in the target (`found`) that differs from its translated source offset (`wanted`)."""

    group: str
    partition: Partition
    wanted: int
    found: int | None

    @property
    def is_further(self) -> bool:
        """Whether the group is further ahead in the target than at the source."""
        return self.found is not None and self.found > self.wanted

    def __str__(self) -> str:
        found = "no offset" if self.found is None else f"offset {self.found}"
        return f"group {self.group} has {found} in copied partition {self.partition.number}, not {self.wanted}"


class Groups:
    def __init__(self, context: Context, source: KafkaBroker, target: KafkaBroker, logs: LogCopier) -> None:
        self._context = context
        self._source = source
        self._target = target
        self._logs = logs
        self._copied: dict[tuple[str, Partition], Commit] = {}
        """The commit that was last synced, by group and partition."""

    def wanted(self, partitions: set[Partition]) -> Commits:
        """Return the commits that the target should have: the source's, translated to the target's offsets."""
        groups = list_groups(self._source)
        commits = read_commits(self._source, groups, {name for name, _ in partitions})
        if not groups and self._context.is_inbound:  # the source is Kafka, not Plait
            self._context.notice(
                "Kafka shows no consumer group; if it has any, grant this user Describe on groups"
            )
        wanted: Commits = {}
        for group, by_partition in commits.items():
            for partition in by_partition.keys() & partitions:
                offset, metadata = by_partition[partition]
                wanted.setdefault(group, {})[partition] = Commit(self._logs.translate(partition, offset), metadata)
        return wanted

    def sync(self, partitions: set[Partition], is_last: bool) -> None:
        """Copy the commits that have changed at the source.

        The last sync before the cutover checks all commits, to renew those that the target has expired or deleted.
        """
        changed: Commits = {}
        for group, commits in self.wanted(partitions).items():
            for partition, commit in commits.items():
                if is_last or commit != self._copied.get((group, partition)):
                    changed.setdefault(group, {})[partition] = commit
        current = read_commits(self._target, changed, {name for name, _ in partitions})
        for group, commits in changed.items():
            self._sync_group(group, commits, current.get(group, {}))

    def _sync_group(self, group: str, wanted: dict[Partition, Commit], current: dict[Partition, Commit]) -> None:
        request = {}  # the commits to write to the target
        for partition, commit in wanted.items():
            in_target = current.get(partition)
            if in_target == commit:
                continue
            # The mirror may lower an offset that it wrote itself, to follow a reset at the source.
            # Only offsets are compared, because some logins cannot write the metadata.
            copied = self._copied.get((group, partition))
            is_from_mirror = in_target is not None and copied is not None and in_target.offset == copied.offset
            if in_target is None or in_target.offset < commit.offset or is_from_mirror:
                request[partition] = commit
            elif in_target.offset > commit.offset:
                self._context.notice(
                    f"group {group} is further in {partition.name} at {self._target.url}, and stays there"
                )
        is_synced = self._commit(group, request) if request else True
        if is_synced:
            self._copied.update(((group, partition), commit) for partition, commit in wanted.items())
        else:
            self._context.notice(f"group {group} has members at {self._target.url}, so its offsets cannot follow")

    def _commit(self, group: str, commits: dict[Partition, Commit]) -> bool:
        """Commit offsets in the target. Return False if it refuses because the group has members there."""
        if any(commit.metadata for commit in commits.values()) and _handles_metadata(self._target, group):
            codes = self._target.metadata_client.write(group, commits)
        else:
            codes = self._commit_offsets(group, commits)
        if codes and codes[0] not in _HAS_MEMBERS_CODES:  # `codes` has only errors, and is empty after a success
            raise KafkaException(KafkaError(codes[0]))
        return not codes

    def _commit_offsets(self, group: str, commits: dict[Partition, Commit]) -> list[int]:
        """Commit the offsets without their metadata, and return the codes of any errors."""
        offsets = [TopicPartition(*partition, commit.offset) for partition, commit in commits.items()]
        request = [ConsumerGroupTopicPartitions(group, offsets)]
        try:
            futures = self._target.admin.alter_consumer_group_offsets(request, request_timeout=REQUEST_S)
            response = futures[group].result()
        except KafkaException as error:
            return [error.args[0].code()]
        return [result.error.code() for result in response.topic_partitions if result.error is not None]

    def differences(self, wanted: Commits) -> list[Difference]:
        topics = {partition.name for commits in wanted.values() for partition in commits}
        current = read_commits(self._target, wanted, topics)
        differences = []
        for group, commits in sorted(wanted.items()):
            for partition, commit in sorted(commits.items()):
                actual = current.get(group, {}).get(partition)
                actual_offset = None if actual is None else actual.offset
                if actual_offset != commit.offset:
                    differences.append(Difference(group, partition, commit.offset, actual_offset))
        return differences

    def objections_to_finishing(self, wanted: Commits) -> dict[str, str]:
        """Return one reason for each topic whose consumers could skip or repeat records after the cutover.

        A group that is further ahead in the target is fine if it is reading there: its consumers have just moved
        first. If it is not, its offset may be left over from a test that used the same group name.
        """
        differences = self.differences(wanted)
        read_in_target = topics_being_read(self._target, {difference.group for difference in differences})
        objections = {}
        for difference in differences:
            topic = difference.partition.name
            if not difference.is_further:
                objections[topic] = f"{difference}; stop its members on both brokers"
            elif topic not in read_in_target[difference.group]:
                objections[topic] = (
                    f"{difference}, so it would skip records; "
                    "reset or delete its offsets on the broker where they are wrong"
                )
        for group, topics in topics_being_read(self._source, list_groups(self._source)).items():
            for topic in topics:
                objections[topic] = f"group {group} still has members at the source"
        return objections
