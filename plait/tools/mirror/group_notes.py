"""Remembers, in Plait, which consumer groups of the other broker are also in Plait.

The way back may then delete or rewind such a group at the other broker, as long as no client has used it there.

A mirror knows only in memory where it has put a group. So before it first changes one, it notes that as CHANGING.
If the source deletes such a group while no mirror runs, the account objects to the copy that is left.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from hashlib import sha256
from itertools import islice

from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.wire.mirror.operations import GROUPS_MAX, Fingerprints, NoteGroups, ReadGroups
from plait.wire.mirror.registry import NAMES_MAX, TEXT_CHARACTERS_MAX

CHANGING = "changing"
"""Stands in for the fingerprint of a group that a mirror has changed since the last finish."""
PLACED = "placed "
"""Like CHANGING, but followed by the fingerprint of offsets at the source from which the copy cannot skip."""
USED = "used"
"""The target's clients have used the group, so it is no longer a copy."""


def fingerprint(state: object) -> str:
    """Hash a group's state, which must consist of numbers, texts, tuples and lists."""
    return sha256(repr(state).encode()).hexdigest()[:16]


def is_changed(note: str) -> bool:
    return note == CHANGING or note.startswith(PLACED)


def read_notes(context: Context, tasks: list[Task]) -> dict[Task, Fingerprints]:
    notes: dict[str, Fingerprints] = {}
    for part in in_parts([task.key for task in tasks]):
        of_part = context.plait.run(ReadGroups(part))
        notes |= of_part
    return {task: notes[task.key] for task in tasks}


def write_notes(context: Context, notes: dict[Task, Fingerprints]) -> None:
    """Replace the notes of these names. A group that does not fit is left out, and so is never deleted."""
    request: dict[str, Fingerprints] = {}
    room = GROUPS_MAX
    for task, earlier in read_notes(context, list(notes)).items():
        fitting = ((group, noted) for group, noted in notes[task].items() if len(group) <= TEXT_CHARACTERS_MAX)
        groups = dict(islice(fitting, GROUPS_MAX))
        if groups == earlier:
            continue
        if len(groups) > room or len(request) == NAMES_MAX:
            context.plait.run(NoteGroups(context.run, request))
            request = {}
            room = GROUPS_MAX
        request[task.key] = groups
        room -= len(groups)
    if request:
        context.plait.run(NoteGroups(context.run, request))


def note_changing(context: Context, groups: Mapping[Task, Collection[str]]) -> None:
    notes = read_notes(context, list(groups))
    for task, names in groups.items():
        for name in names:
            if not is_changed(notes[task].get(name, "")):
                notes[task][name] = CHANGING
    write_notes(context, notes)


def update_notes(context: Context, changes: dict[Task, Fingerprints]) -> None:
    earlier = read_notes(context, list(changes))
    write_notes(context, {task: earlier[task] | changes[task] for task in changes})


def note_finish(context: Context, fingerprints: dict[Task, Fingerprints]) -> None:
    """Note the known copies' last fingerprints. Any other group stays noted, as one that both brokers have had."""
    notes = {}
    for task, earlier in read_notes(context, list(fingerprints)).items():
        others = [group for group in earlier if group not in fingerprints[task]]
        notes[task] = fingerprints[task] | dict.fromkeys(others, CHANGING)
    write_notes(context, notes)


def groups_to_delete(context: Context, tasks: list[Task]) -> dict[Task, set[str]]:
    """Return the groups of each unfinished name that the target must not keep if the source lacks them.

    On the way back, that is every group that both brokers have had. A position there that the mirror does not know
    proves no use, because the old broker may have been restored.
    """
    groups: dict[Task, set[str]] = {task: set() for task in tasks}
    for task, notes in read_notes(context, [task for task in tasks if not task.was_finished]).items():
        groups[task] = {group for group, note in notes.items() if is_changed(note) or not context.is_inbound}
    return groups


def has_moved_since_finish(context: Context, task: Task, note: str | None, at_source: object) -> bool:
    """Return whether a group that has come to Plait has another position at the source than at the finish."""
    if not (context.is_inbound and task.was_finished) or note is None or is_changed(note):
        return False
    return note != fingerprint(at_source)


def moved_cause(group: str) -> str:
    return f"group {group} has moved at the source since the finish; reset it in Plait, or delete it at the source"


def undeleted_doubt(group: str) -> str:
    return f"the source has deleted group {group}, and the target has not; delete it there, unless it is in use"
