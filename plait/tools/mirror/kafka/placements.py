"""Remembers which groups the mirror has *placed*: put at or before the source's offsets, in the target.

A placed group that is further in the target has read every record in between. Any other may have skipped some.
One that is behind the offsets that the mirror has written for it was rewound there.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import PLACED, fingerprint, read_notes, update_notes
from plait.tools.mirror.kafka.group_client import Commit
from plait.tools.mirror.kafka.group_requests import Commits
from plait.tools.mirror.link import Task
from plait.tools.mirror.logs.interface import Partition
from plait.wire.mirror.operations import Fingerprints


def is_placed(note: str | None, at_source: Mapping[Partition, Commit]) -> bool:
    """Return whether a group's note says that it is placed for these commits in one topic."""
    return note is not None and note.startswith(PLACED + _fingerprint(at_source))


def _note(at_source: Mapping[Partition, Commit], translated: Mapping[Partition, Commit]) -> str:
    in_topic = {partition: translated[partition] for partition in at_source.keys() & translated.keys()}
    return f"{PLACED}{_fingerprint(at_source)} {_fingerprint(in_topic)}"


def _fingerprint(commits: Mapping[Partition, Commit]) -> str:
    return fingerprint(sorted((partition.number, each.offset) for partition, each in commits.items()))


class Placements:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._offsets: dict[tuple[str, Partition], int] = {}
        """By group and partition, the source's offset from which the copy misses no record."""
        self._notes: dict[Task, Fingerprints] = {}
        self._previous: dict[tuple[Task, str], str] = {}
        """The notes that the groups would have had at the last sync."""

    def start(self, tasks: list[Task]) -> None:
        self._notes |= read_notes(self._context, tasks)

    def add(self, group: str, at_source: Mapping[Partition, Commit]) -> None:
        """Record that the target has taken these commits."""
        self._offsets.update(((group, partition), each.offset) for partition, each in at_source.items())

    def written(self, tasks: list[Task], at_source: Commits, wanted: Commits) -> set[tuple[str, Partition]]:
        """Return the groups' partitions in which this mirror, or an earlier one, has written the wanted offset."""
        return {
            (group, partition)
            for (task, group), commits in _by_topic(tasks, at_source).items()
            if self._notes[task].get(group) == _note(commits, wanted.get(group, {}))
            for partition in commits
        }

    def save(
        self, tasks: list[Task], at_source: Commits, synced: Mapping[tuple[str, Partition], Commit], is_last: bool
    ) -> None:
        """Note the placed groups in Plait. To write seldom, this waits until a group has stopped moving."""
        changes: dict[Task, Fingerprints] = defaultdict(dict)
        for (task, group), commits in _by_topic(tasks, at_source).items():
            translated = {
                partition: synced[group, partition] for partition in commits if (group, partition) in synced
            }
            note = _note(commits, translated)
            is_still = self._previous.get((task, group)) == note
            self._previous[task, group] = note
            earlier = self._notes[task].get(group)
            if is_placed(earlier, commits):  # perhaps by an earlier mirror
                self.add(group, commits)
            is_all_synced = len(translated) == len(commits)
            if note != earlier and is_all_synced and (is_still or is_last) and self._is_placed(group, commits):
                changes[task][group] = note
        update_notes(self._context, changes)
        for task, notes in changes.items():
            self._notes[task] |= notes

    def _is_placed(self, group: str, commits: Mapping[Partition, Commit]) -> bool:
        return all(
            (group, partition) in self._offsets and self._offsets[group, partition] <= each.offset
            for partition, each in commits.items()
        )


def _by_topic(tasks: list[Task], commits: Commits) -> dict[tuple[Task, str], dict[Partition, Commit]]:
    by_name = {task.name: task for task in tasks}
    by_topic: dict[tuple[Task, str], dict[Partition, Commit]] = defaultdict(dict)
    for group, of_group in commits.items():
        for partition, each in of_group.items():
            by_topic[by_name[partition.name], group][partition] = each
    return by_topic
