"""Accounts for the source's groups, of every kind, that have read the mirrored topics."""

from __future__ import annotations

from collections.abc import Mapping

from plait.tools.mirror.account import GROUPS, Account, Fate, Share
from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import (
    groups_to_delete,
    has_moved_since_finish,
    moved_cause,
    read_notes,
    undeleted_doubt,
)
from plait.tools.mirror.groups_left_behind import share_group_left_behind
from plait.tools.mirror.kafka.broker import OFFSETS_TOPIC, KafkaBroker
from plait.tools.mirror.kafka.broker_configs import offset_expiry_doubts
from plait.tools.mirror.kafka.group_client import Commit
from plait.tools.mirror.kafka.group_requests import list_groups, read_commits, topics_being_read
from plait.tools.mirror.kafka.placements import is_placed
from plait.tools.mirror.link import Task
from plait.tools.mirror.logs.coverage import Coverage, Need
from plait.tools.mirror.logs.interface import Log, Partition, partitions_of

NO_NAME = ""
"""The group of older Java consumers that set none. librdkafka cannot ask for it, so `list_groups` omits it."""
BEHIND_ADVICE = (
    "stop its members on both brokers. "
    "If it was rewound in the target, let it catch up, or rewind it at the source too"
)


class GroupAccount:
    """Reads both brokers' groups once, for all the topics of one account."""

    def __init__(
        self,
        context: Context,
        source: KafkaBroker,
        target: KafkaBroker,
        source_log: Log,
        tasks: list[Task],
        refusals: Mapping[str, str],
    ) -> None:
        """`refusals` says, by group, why the target has refused a running mirror's commit."""
        self._context = context
        self._source_log = source_log
        topics = {task.name for task in tasks}
        self._to_delete = groups_to_delete(context, tasks)
        self._notes = read_notes(context, tasks)
        had_all_coordinators = source.has_all_coordinators()
        listed = list_groups(source)
        is_list_whole = had_all_coordinators and source.has_all_coordinators()
        self._share_groups = [group.name for group in listed if not group.has_offsets]
        # Kafka lists only the groups that a user may describe. A user who may describe any name sees them all.
        any_name = f"mirror-{context.run}"
        names = {group.name for group in listed if group.has_offsets}
        if is_list_whole:
            names = names.union([any_name], *self._to_delete.values())
        if is_list_whole and source.group_client.can_log_in:
            names.add(NO_NAME)
        # These are read first, so that a transaction which commits meanwhile is in one of the two.
        partitions = [partition for task in tasks for partition in partitions_of(task)]
        self._uncommitted = source.offset_reader.uncommitted(names - {any_name, NO_NAME}, partitions)
        at_source = read_commits(source, names, topics)
        for groups in self._to_delete.values():  # a group that cannot be read may still exist
            groups.intersection_update(names - at_source.refusals.keys())
        self._doubts = [
            f"group {group} cannot be read: {cause}"
            for group, cause in at_source.refusals.items()
            if group not in (any_name, NO_NAME)
        ]
        if not is_list_whole:
            self._doubts.append(
                f"some groups may be missing, because a partition of {OFFSETS_TOPIC} has no leader, "
                "or this user may not describe it"
            )
        if any_name in at_source.refusals:
            self._doubts.append("the source may hide groups from this user; grant it Describe on all groups")
        self._doubts += [
            f"the kind of group {group.name} cannot be read with this kind of login"
            for group in listed
            if group.kind == "unknown" and group.name not in at_source.commits
        ]
        self._by_topic: dict[str, dict[str, dict[Partition, Commit]]] = {}
        for group, commits in sorted(at_source.commits.items()):
            for partition, commit in commits.items():
                self._by_topic.setdefault(partition.name, {}).setdefault(group, {})[partition] = commit
        wanted = set(at_source.commits).union(*self._to_delete.values())
        in_target = read_commits(target, wanted - {NO_NAME}, topics)
        self._in_target = in_target.commits
        self._refusals = {**refusals, **in_target.refusals}
        self._expiry_doubts = offset_expiry_doubts(source, target) if self._by_topic else []
        self._read_in_target = topics_being_read(target, in_target.commits.keys())

    def need(self, partition: Partition, coverage: Coverage) -> Need | None:
        """Return the first offset that any group has yet to read, or None if the topic has no group."""
        needs = []
        for group, commits in self._by_topic.get(partition.name, {}).items():
            # A group commits nothing in a partition from which it has had no record yet.
            offset = commits[partition].offset if partition in commits else coverage.source.start
            in_target = self._in_target.get(group, {}).get(partition)
            if in_target is not None and in_target.offset >= coverage.translate(coverage.kept_from):
                offset = max(offset, coverage.kept_from)  # its consumers have moved, and have read on there
            needs.append(Need(offset, f"group {group}"))
        return min(needs, default=None)

    def add_to(self, account: Account, task: Task, coverages: Mapping[Partition, Coverage]) -> None:
        groups = self._by_topic.get(task.name, {})
        ends = self._current_ends(groups, coverages)
        uncommitted = self._uncommitted.get(task.name, set())
        shares = [
            _beyond_the_end(group, commits, ends) or self._share(task, group, commits, coverages)
            for group, commits in groups.items()
            if group not in uncommitted
        ]
        shares += map(_in_open_transaction, sorted(uncommitted))
        if self._context.is_inbound:  # no client library can tell which topics a share group reads
            shares += map(share_group_left_behind, self._share_groups)
        account.add(GROUPS, len(shares), *shares)
        account.doubts += self._doubts
        if groups and not task.was_finished:
            account.doubts += self._expiry_doubts
        for group in sorted(self._to_delete[task] - groups.keys()):
            has_copy = any(partition.name == task.name for partition in self._in_target.get(group, ()))
            has_moved_in = self._context.is_inbound and task.name in self._read_in_target.get(group, ())
            if has_copy and not has_moved_in:
                account.doubts.append(undeleted_doubt(group))

    def _current_ends(
        self, groups: Mapping[str, Mapping[Partition, Commit]], coverages: Mapping[Partition, Coverage]
    ) -> dict[Partition, int]:
        """Read the ends again that a group has passed, since a busy partition has grown after they were read."""
        passed = {
            partition
            for commits in groups.values()
            for partition, commit in commits.items()
            if partition in coverages and commit.offset > coverages[partition].source.end
        }
        return {partition: bounds.end for partition, bounds in self._source_log.bounds(passed).items()}

    def _share(
        self, task: Task, group: str, commits: Mapping[Partition, Commit], coverages: Mapping[Partition, Coverage]
    ) -> Share:
        """Say where one group is.

        A group that is further ahead in the target is fine if it is reading there from a copied offset: its
        consumers have just moved first. Otherwise they may have started at the end, or its offset may be left over
        from a test that used the same group name.
        """
        if group == NO_NAME:
            return Share(
                Fate.LEFT_BEHIND, 1, "a group has the empty ID; give its consumers a group.id, and delete it"
            )
        if group in self._refusals:
            return Share(Fate.LEFT_BEHIND, 1, f"the target refuses group {group}: {self._refusals[group]}")
        note = self._notes[task].get(group)
        has_moved_first = is_placed(note, commits) and task.name in self._read_in_target.get(group, ())
        may_be_further = task.was_finished or has_moved_first
        is_copying = bool(task.run)
        fate = Fate.IN_TARGET
        for partition, coverage in sorted(coverages.items()):
            found = self._in_target.get(group, {}).get(partition)
            if partition in commits and coverage.has_forgotten(commits[partition].offset):
                cause = f"group {group} lags by too many gaps, and would repeat records; let it catch up in Plait"
                return Share(Fate.LEFT_BEHIND, 1, cause)
            if partition in commits:
                wanted = coverage.translate(commits[partition].offset)
            elif found is not None:  # at the source, the group would begin with the oldest record
                wanted = min(found.offset, coverage.translate(coverage.source.start))
            else:
                continue
            found_text = "no offset" if found is None else f"offset {found.offset}"
            difference = f"group {group} has {found_text} in copied partition {partition.number}, not {wanted}"
            if found is None or found.offset < wanted:
                if is_copying:
                    return Share(Fate.WAITING, 1, f"{difference}; {BEHIND_ADVICE}")
                return Share(Fate.WAITING, 1, difference if task.previous else "")
            if found.offset > wanted and not may_be_further:
                advice = "so it would skip records; reset or delete its offsets on the broker where they are wrong"
                return Share(Fate.WAITING, 1, f"{difference}, {advice}")
            if found.offset > wanted:
                fate = Fate.CONSUMED
        offsets = sorted((partition, each.offset) for partition, each in commits.items())
        if fate is Fate.CONSUMED and has_moved_since_finish(self._context, task, note, offsets):
            return Share(Fate.LEFT_BEHIND, 1, moved_cause(group))
        return Share(fate, 1)


def _in_open_transaction(group: str) -> Share:
    cause = f"group {group} has offsets in an open transaction at the source; let its producer end it, or abort it"
    return Share(Fate.WAITING, 1, cause)


def _beyond_the_end(
    group: str, commits: Mapping[Partition, Commit], ends: Mapping[Partition, int]
) -> Share | None:
    """Such a group's `auto.offset.reset` decides where it goes on, and no offset in the target means that."""
    for partition, commit in sorted(commits.items()):
        if partition in ends and commit.offset > ends[partition]:
            cause = (
                f"group {group} has offset {commit.offset} in partition {partition.number}, which ends at "
                f"{ends[partition]}, so its copy may skip records; reset its offset on both brokers"
            )
            return Share(Fate.LEFT_BEHIND, 1, cause)
    return None
