"""Decides which of a stream's groups in the target follow the source, and changes them.

In Plait only the mirror can change a mirrored stream, so every group follows. On the way back, Redis has clients
of its own.

The rule for changing: a group there is deleted or rewound only if it is a *known copy*. It is one if this mirror
has put it where it is, or if it has not read since an earlier mirror finished the stream. A group that Redis's
clients have used also keeps any pending entry that Plait's group lacks.
"""

from __future__ import annotations

from collections.abc import Callable

from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import CHANGING, USED, fingerprint, is_changed, note_changing, update_notes
from plait.tools.mirror.link import Task
from plait.tools.mirror.redis.groups import Group, changes, group_text, read_groups
from plait.tools.mirror.redis.server import ID_MAX, RedisServer
from plait.tools.mirror.redis.stream import StreamCopier
from plait.wire.mirror.operations import Fingerprints

COMMANDS_PER_STEP = 10


class GroupCopier:
    def __init__(
        self,
        context: Context,
        task: Task,
        entries: StreamCopier,
        source: RedisServer,
        target: RedisServer,
        notes: Fingerprints,
    ) -> None:
        self.known = dict(notes)
        """The fingerprints of the known copies, as they are at the other broker."""
        self._noted_as_changing = {name for name, noted in notes.items() if is_changed(noted)}
        self._used = {name for name, noted in notes.items() if noted == USED}
        self._context = context
        self._task = task
        self._entries = entries
        self._source = source
        self._target = target

    def sync(self, between_steps: Callable[[], None]) -> None:
        key = self._entries.key
        wanted = read_groups(self._source, key, between_steps)
        current = read_groups(self._target, key, between_steps)
        # Raise if the source was recreated. Otherwise the new stream's groups would replace the copy's.
        source = self._entries.check()
        self._note_use(current, wanted)
        for name in [name for name, group in current.items() if self._must_stay(name, group, wanted.get(name))]:
            self._context.notice(
                f"{self._task.name}: Redis's clients may have used group {group_text(name)}; it stays"
            )
            del current[name]
            wanted.pop(name, None)
        self._used -= set(map(group_text, wanted))
        # Once all entries are copied, a group may also be ahead of the last one, as it is at the source.
        is_caught_up = source.last_id <= self._entries.last_id
        copied_id = ID_MAX if is_caught_up else self._entries.last_id
        self._note_changing({group_text(name) for name, group in wanted.items() if group != current.get(name)})
        for commands in in_parts(changes(key, wanted, current, copied_id), COMMANDS_PER_STEP):
            self._target.call_all(commands)
            between_steps()
        self.known = {
            group_text(name): fingerprint(min(group.last_id, copied_id)) for name, group in wanted.items()
        }

    def _note_changing(self, names: set[str]) -> None:
        if not self._context.is_inbound and not names <= self._noted_as_changing:
            note_changing(self._context, {self._task: names})
            self._noted_as_changing |= names

    def _note_use(self, in_target: dict[bytes, Group], at_source: dict[bytes, Group]) -> None:
        if self._context.is_inbound:
            return
        used = set()
        for name in in_target.keys() & at_source.keys():
            noted = self.known.get(group_text(name), CHANGING)
            is_ahead = in_target[name].last_id > at_source[name].last_id
            if noted != fingerprint(in_target[name].last_id) and (is_ahead or not is_changed(noted)):
                used.add(group_text(name))
        if new := used - self._used:
            update_notes(self._context, {self._task: dict.fromkeys(new, USED)})
            self._used |= new
            self._noted_as_changing -= new

    def _must_stay(self, name: bytes, in_target: Group, at_source: Group | None) -> bool:
        if self._context.is_inbound or self.known.get(group_text(name)) == fingerprint(in_target.last_id):
            return False
        if at_source is None or in_target.last_id > at_source.last_id:
            return True
        return group_text(name) in self._used and not in_target.pending.keys() <= at_source.pending.keys()
