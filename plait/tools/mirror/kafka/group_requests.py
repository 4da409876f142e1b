"""Reads and changes the consumer groups of one broker. An error about one group affects only that group."""

from __future__ import annotations

import warnings
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition

from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting, results
from plait.tools.mirror.kafka.group_client import Commit, ListedGroup
from plait.tools.mirror.logs.interface import Partition

Commits = dict[str, dict[Partition, Commit]]
"""Committed offsets, by group and then by partition."""


@dataclass
class Committed:
    commits: Commits = field(default_factory=dict)
    refusals: dict[str, str] = field(default_factory=dict)
    """By group, why the broker will not tell its offsets."""


def list_groups(broker: KafkaBroker) -> list[ListedGroup]:
    """List the groups of every kind. librdkafka's usual request leaves out all but consumer groups."""
    if broker.group_client.can_log_in:
        return [group for group in broker.group_client.list_groups() if group.name]
    listed = broker.admin.list_consumer_groups(request_timeout=REQUEST_S).result()
    if listed.errors:
        raise KafkaException(listed.errors[0])
    consumer_groups = {group.group_id for group in listed.valid}
    with warnings.catch_warnings(action="ignore"):  # deprecated, but it has the names of all kinds
        kinds: dict[Any, str] = {
            group.id: group.protocol_type or "unknown" for group in broker.admin.list_groups(timeout=REQUEST_S)
        }
    kinds |= dict.fromkeys(consumer_groups, "consumer")
    return [ListedGroup(name, kind, may_have_members=True) for name, kind in kinds.items() if name]


def read_commits(broker: KafkaBroker, groups: Collection[str], topics: Collection[str]) -> Committed:
    keeps_metadata = broker.group_client.can_log_in
    offsets = broker.group_client.read(list(groups)) if keeps_metadata else broker.offset_reader.read(groups)
    committed = Committed()
    for group, code in offsets.error_codes.items():
        _add_refusal(committed, group, KafkaError(code))
    for group, commits in offsets.commits.items():
        wanted = {key: each for key, each in commits.items() if key.name in topics and each.offset >= 0}
        if not keeps_metadata and any(each.metadata for each in wanted.values()):
            _tell_of_lost_metadata(broker, group)
            wanted = {key: Commit(each.offset, "") for key, each in wanted.items()}
        if wanted:
            committed.commits[group] = wanted
    return committed


def _add_refusal(committed: Committed, group: str, cause: KafkaError) -> None:
    if is_lasting(cause):
        committed.refusals[group] = cause.str()
    elif cause.code() != KafkaError.GROUP_ID_NOT_FOUND:
        raise KafkaException(cause)


def _tell_of_lost_metadata(broker: KafkaBroker, group: str) -> None:
    broker.notice(f"the metadata of group {group}'s offsets cannot be copied with this kind of login")


def topics_being_read(broker: KafkaBroker, groups: Collection[str]) -> dict[str, set[str]]:
    """Return, by consumer group, the topics that are assigned to its members."""
    futures = broker.admin.describe_consumer_groups(list(groups), request_timeout=REQUEST_S) if groups else {}
    topics: dict[str, set[str]] = {group: set() for group in groups}
    # The account reports a group that cannot be read.
    ignored = KafkaError.GROUP_ID_NOT_FOUND, KafkaError.INVALID_GROUP_ID, KafkaError.GROUP_AUTHORIZATION_FAILED
    is_of_another_kind = KafkaError._INVALID_ARG
    for group, description in results(futures, *ignored, is_of_another_kind).items():
        for member in description.members:
            topics[group].update(partition.topic for partition in member.assignment.topic_partitions)
    return topics


def commit(broker: KafkaBroker, group: str, commits: dict[Partition, Commit]) -> KafkaError | None:
    """Commit a group's offsets, and return the first error."""
    if any(each.metadata for each in commits.values()):
        if broker.group_client.can_log_in:
            codes = broker.group_client.write(group, commits)
            return KafkaError(codes[0]) if codes else None
        _tell_of_lost_metadata(broker, group)
    offsets = [TopicPartition(*partition, each.offset) for partition, each in commits.items()]
    request = [ConsumerGroupTopicPartitions(group, offsets)]
    try:
        response = broker.admin.alter_consumer_group_offsets(request, request_timeout=REQUEST_S)[group].result()
    except KafkaException as error:
        cause: KafkaError = error.args[0]
        return cause
    return next((result.error for result in response.topic_partitions if result.error is not None), None)
