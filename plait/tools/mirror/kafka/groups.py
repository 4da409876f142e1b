"""Copies the committed offsets of consumer groups, and their deletion.

An offset in the target never points beyond the records that are copied. To "finish" is to cut over to the target.

The rule for changing: an offset in the target is lowered or deleted only if it is a *known copy*. It is one if
this mirror wrote it, or if it is unchanged since an earlier mirror finished the topic.
"""

from __future__ import annotations

from collections import defaultdict

from confluent_kafka import KafkaError, KafkaException

from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import (
    USED,
    fingerprint,
    note_changing,
    note_finish,
    read_notes,
    update_notes,
)
from plait.tools.mirror.kafka.broker import KafkaBroker, is_lasting
from plait.tools.mirror.kafka.group_client import Commit
from plait.tools.mirror.kafka.group_requests import Commits, commit, list_groups, read_commits, topics_being_read
from plait.tools.mirror.kafka.placements import Placements
from plait.tools.mirror.link import Task
from plait.tools.mirror.logs.copier import LogCopier
from plait.tools.mirror.logs.interface import Partition, partitions_of

_HAS_MEMBERS_CODES = (
    KafkaError.UNKNOWN_MEMBER_ID,
    KafkaError.REBALANCE_IN_PROGRESS,
    KafkaError.ILLEGAL_GENERATION,
)


class Groups:
    def __init__(self, context: Context, source: KafkaBroker, target: KafkaBroker, logs: LogCopier) -> None:
        self.refusals: dict[str, str] = {}
        """By group, why the target did not take its last change."""
        self.undeleted: Commits = {}
        """The known copies that the source has deleted, and that the target still has."""
        self._context = context
        self._source = source
        self._target = target
        self._logs = logs
        self._synced: dict[tuple[str, Partition], Commit] = {}
        """The source's commit that was last dealt with, translated."""
        self._known: dict[tuple[str, Partition], int] = {}
        """The offsets of the known copies."""
        self._noted_as_changing: set[tuple[str, str]] = set()
        """Pairs of a topic and a group."""
        self._placements = Placements(context)

    def start(self, tasks: list[Task]) -> None:
        """On the way back, find the known copies among the other broker's groups."""
        self._placements.start(tasks)
        if self._context.is_inbound:
            return
        notes = read_notes(self._context, tasks)
        noted_groups = {group for of_task in notes.values() for group in of_task}
        in_target = read_commits(self._target, noted_groups, {task.name for task in tasks}).commits
        for task in tasks:
            for group, noted in notes[task].items():
                offsets = _offsets_in(task, in_target.get(group, {}))
                if fingerprint(sorted(offsets.items())) == noted:
                    self._known.update(((group, partition), offset) for partition, offset in offsets.items())

    def note(self, tasks: list[Task]) -> None:
        """Record the groups that both brokers have, as they are at the other broker, for a later way back."""
        groups = {group for group, _ in self._synced}
        other = self._source if self._context.is_inbound else self._target
        commits = read_commits(other, groups, {task.name for task in tasks}).commits
        notes: dict[Task, dict[str, str]] = {task: {} for task in tasks}
        for task in tasks:
            for group, of_group in commits.items():
                offsets = _offsets_in(task, of_group)
                if offsets and all((group, partition) in self._known for partition in offsets):
                    notes[task][group] = fingerprint(sorted(offsets.items()))
        note_finish(self._context, notes)

    def read_ends(self, task: Task) -> dict[Partition, int]:
        """Return the target's offsets below which every group has read a partition, if it has a group."""
        ends: dict[Partition, int] = {}
        for (_, partition), each in self._synced.items():
            if partition.name == task.name:
                ends[partition] = min(each.offset, ends.get(partition, each.offset))
        return ends

    def activity(self, tasks: list[Task]) -> tuple[dict[str, str], dict[str, set[object]]]:
        """Return, by topic, which group has members at the source, and the commits there."""
        listed = list_groups(self._source)
        topics = {task.name for task in tasks}
        commits = read_commits(self._source, [group.name for group in listed if group.has_offsets], topics).commits
        being_read = topics_being_read(self._source, [group.name for group in listed if group.is_consumer_group])
        for group in listed:
            if not group.is_consumer_group and group.may_have_members:  # their assignments cannot be read
                being_read[group.name] = {partition.name for partition in commits.get(group.name, ())}
        readers: dict[str, str] = {}
        for name, read_topics in being_read.items():
            readers |= dict.fromkeys(read_topics, f"group {name} still has members at the source")
        by_topic: dict[str, set[object]] = defaultdict(set)
        for name, of_group in commits.items():
            for partition, each in of_group.items():
                by_topic[partition.name].add((name, partition, each))
        return readers, by_topic

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Copy the commits that have changed at the source.

        The last sync before the cutover checks all commits, to renew those that the target has expired or deleted.
        """
        partitions = {partition for task in tasks for partition in partitions_of(task)}
        topics = {task.name for task in tasks}
        # A known group is asked for by name, because a list may only hide it.
        groups = {group.name for group in list_groups(self._source) if group.has_offsets}
        groups.update(group for group, _ in self._known)
        at_source = read_commits(self._source, groups, topics)
        changed: Commits = {}
        for group, commits in at_source.commits.items():
            for partition in commits.keys() & partitions:
                offset, metadata = commits[partition]
                wanted = Commit(self._logs.translate(partition, offset), metadata)
                if is_last or wanted != self._synced.get((group, partition)):
                    changed.setdefault(group, {})[partition] = wanted
        deleted: dict[str, list[Partition]] = {}
        for group, partition in self._known:
            is_gone = group not in at_source.refusals and partition not in at_source.commits.get(group, ())
            if is_gone and partition in partitions:
                deleted.setdefault(group, []).append(partition)
        in_target = read_commits(self._target, changed.keys() | deleted.keys(), topics)
        self._note_changing(tasks, changed, in_target.commits)
        written = self._placements.written(tasks, at_source.commits, changed)
        for group, commits in changed.items():
            if group in in_target.refusals:
                self._refused(group, in_target.refusals[group])
            else:
                copied = self._sync_group(group, commits, in_target.commits.get(group, {}), written)
                self._placements.add(
                    group, {partition: at_source.commits[group][partition] for partition in copied}
                )
        self._placements.save(tasks, at_source.commits, self._synced, is_last)
        self.undeleted = {}
        used = self._used_in_target(set(deleted))
        for group, gone in deleted.items():
            if group in used:
                self._keep(tasks, group, gone)
            else:
                self._delete(group, gone, in_target.commits.get(group, {}))

    def _used_in_target(self, groups: set[str]) -> set[str]:
        """Return the groups that have members in the target, or have moved there in any partition."""
        if not groups:
            return set()
        synced = [(group, partition) for group, partition in self._synced if group in groups]
        in_target = read_commits(self._target, groups, {partition.name for _, partition in synced}).commits
        used = {group for group, topics in topics_being_read(self._target, groups).items() if topics}
        for group, partition in synced:
            found = in_target.get(group, {}).get(partition)
            if found is not None and not self._is_known(group, partition, found):
                used.add(group)
        return used

    def _keep(self, tasks: list[Task], group: str, partitions: list[Partition]) -> None:
        self._context.notice(f"the source has deleted group {group}, which stays because the target uses it")
        topics = {partition.name for partition in partitions}
        update_notes(self._context, {task: {group: USED} for task in tasks if task.name in topics})
        self._noted_as_changing -= {(topic, group) for topic in topics}
        self._forget(group, partitions)

    def _note_changing(self, tasks: list[Task], wanted: Commits, in_target: Commits) -> None:
        pairs = {
            (partition.name, group)
            for group, commits in wanted.items()
            for partition, each in commits.items()
            if each != in_target.get(group, {}).get(partition)
        }
        by_name = {task.name: task for task in tasks}
        new: dict[Task, list[str]] = defaultdict(list)
        for topic, group in sorted(pairs - self._noted_as_changing):
            new[by_name[topic]].append(group)
        note_changing(self._context, new)
        self._noted_as_changing |= pairs

    def _is_known(self, group: str, partition: Partition, in_target: Commit | None) -> bool:
        # Only offsets are compared, because some logins cannot write the metadata.
        return in_target is not None and in_target.offset == self._known.get((group, partition))

    def _sync_group(
        self,
        group: str,
        wanted: dict[Partition, Commit],
        current: dict[Partition, Commit],
        written: set[tuple[str, Partition]],
    ) -> list[Partition]:
        """Return the partitions in which the target now has the wanted offset."""
        copies = {}
        for partition, each in wanted.items():
            in_target = current.get(partition)
            if in_target is None or in_target.offset == each.offset or self._is_known(group, partition, in_target):
                copies[partition] = each
            elif in_target.offset > each.offset:
                self._leave(group, partition, "is further")
            elif (group, partition) in written or self._synced.get((group, partition)) == each:
                self._leave(group, partition, "was rewound")
            else:
                copies[partition] = each
        request = {partition: each for partition, each in copies.items() if current.get(partition) != each}
        error = commit(self._target, group, request) if request else None
        if error is None:
            self.refusals.pop(group, None)
            self._synced.update(((group, partition), each) for partition, each in wanted.items())
            self._known.update(((group, partition), each.offset) for partition, each in copies.items())
        elif error.code() in _HAS_MEMBERS_CODES:
            self._context.notice(f"group {group} has members at {self._target.url}, so its offsets cannot follow")
        elif is_lasting(error) or error.code() == KafkaError.GROUP_ID_NOT_FOUND:  # it has another kind there
            self._refused(group, error.str())
        else:
            raise KafkaException(error)
        return list(copies) if error is None else []

    def _leave(self, group: str, partition: Partition, change: str) -> None:
        self._known.pop((group, partition), None)
        self._context.notice(f"group {group} {change} in {partition.name} at {self._target.url}, and stays there")

    def _refused(self, group: str, cause: str) -> None:
        self.refusals[group] = cause
        self._context.notice(f"{self._target.url} refuses the offsets of group {group}: {cause}")

    def _delete(self, group: str, partitions: list[Partition], current: dict[Partition, Commit]) -> None:
        copies = [
            partition for partition in partitions if self._is_known(group, partition, current.get(partition))
        ]
        client = self._target.group_client
        if copies and not (client.can_log_in and client.delete(group, copies)):
            self.undeleted[group] = {partition: current[partition] for partition in copies}
            return
        self._forget(group, partitions)

    def _forget(self, group: str, partitions: list[Partition]) -> None:
        for partition in partitions:
            del self._known[group, partition]
            self._synced.pop((group, partition), None)


def _offsets_in(task: Task, commits: dict[Partition, Commit]) -> dict[Partition, int]:
    return {partition: each.offset for partition, each in commits.items() if partition.name == task.name}
