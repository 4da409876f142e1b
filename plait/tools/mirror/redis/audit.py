"""Accounts for a stream's entries and groups, and compares it with its copy. It changes nothing.

A stream's `added` counts all entries that it has ever had. The mirror keeps the copy's count equal to it.
"""

from __future__ import annotations

from collections.abc import Callable

from plait.tools.mirror.account import ENTRIES, GROUPS, Account, Fate, Share
from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import has_moved_since_finish, moved_cause, read_notes, undeleted_doubt
from plait.tools.mirror.link import Task
from plait.tools.mirror.redis.groups import Group, group_text, read_groups
from plait.tools.mirror.redis.origin import NotedEnd
from plait.tools.mirror.redis.server import NO_STREAM, RedisServer, StreamInfo, format_id
from plait.wire.mirror.operations import Inspect

TARGET_IS_REPLICA = "the target is a replica, which would not keep the entries; use its primary"


class StreamAudit:
    def __init__(self, context: Context, source: RedisServer, target: RedisServer) -> None:
        self._context = context
        self._source = source
        self._target = target

    def account(self, task: Task, key: bytes, groups_to_delete: set[str]) -> Account:
        """`groups_to_delete` must not stay in the target if the source lacks them."""
        account = Account()
        # The target is read first, so that a running copy cannot seem to be ahead of the source.
        target = self._target.info_if_exists(key)
        source = self._source.info(key)
        if task.was_finished and target is not None:
            account.add(ENTRIES, source.length, *self._entries_after_finish(task, key, source, target))
        else:
            account.add(ENTRIES, source.length, *_entries(source, target or NO_STREAM))
            if target is not None and source.last_id < target.last_id:
                account.doubts.append(f"the source has lost the entries after {format_id(source.last_id)}")
        copies = {} if target is None else read_groups(self._target, key)
        groups = read_groups(self._source, key)
        shares = [self._group(task, key, name, group, copies.get(name)) for name, group in groups.items()]
        account.add(GROUPS, len(groups), *shares)
        only_in_target = {group_text(name) for name in copies.keys() - groups.keys()}
        account.doubts += [undeleted_doubt(name) for name in sorted(only_in_target & groups_to_delete)]
        if self._source.is_replica:
            account.doubts.append("the source is a replica, which may be behind; mirror its primary")
        if self._target.is_replica:
            account.doubts.append(TARGET_IS_REPLICA)
        return account

    def _entries_after_finish(self, task: Task, key: bytes, source: StreamInfo, target: StreamInfo) -> list[Share]:
        """The target's clients may have added and removed entries, so only the counters show late ones."""
        (status,) = self._context.plait.run(Inspect(task.key))
        if self._context.is_inbound:
            copied = status.added_when_copied
            if self._is_created_again(task, key, source, copied):
                cause = "the source's stream was created again or restored after the last finish"
                return [Share(Fate.LEFT_BEHIND, source.length, cause)]
        else:
            copied = min(source.added, target.added) if status.plan is None else status.plan.planned_end
        late = min(source.length, max(0, source.added - copied))
        kept = min(source.length - late, max(0, target.length - (target.added - copied)))
        return [
            Share(Fate.WAITING, late, "the source got them after the last finish"),
            Share(Fate.IN_TARGET, kept),
            Share(Fate.CONSUMED, source.length - late - kept),
        ]

    def _is_created_again(self, task: Task, key: bytes, source: StreamInfo, copied: int) -> bool:
        if source.added < copied:
            return True
        end = NotedEnd.read(read_notes(self._context, [task])[task])
        if end is None:
            return False
        has_uncounted_entries = source.first_id > end.last_id and source.removed < end.added
        return has_uncounted_entries or end.is_replaced(source, self._target, key)

    def _group(self, task: Task, key: bytes, name: bytes, group: Group, copy: Group | None) -> Share:
        label = f"group {name.decode(errors='replace')}"
        if copy is None:
            if task.was_finished:
                return Share(Fate.WAITING, 1, f"the target has no {label}")
            return Share(Fate.WAITING, 1, f"{label} differs" if task.previous else "")
        if copy.last_id > group.last_id:
            if task.was_finished:
                note = read_notes(self._context, [task])[task].get(group_text(name))
                if has_moved_since_finish(self._context, task, note, group.last_id):
                    return Share(Fate.LEFT_BEHIND, 1, moved_cause(group_text(name)))
                return Share(Fate.CONSUMED, 1)
            return Share(
                Fate.WAITING, 1, f"{label} has read further in the target; set its position on one broker"
            )
        if copy.last_id == group.last_id and (task.was_finished or self._has_same_pending(key, group, copy)):
            return Share(Fate.IN_TARGET, 1)
        if copy.pending.keys() - group.pending.keys():
            return Share(
                Fate.WAITING, 1, f"{label} differs; finish the entries that are pending only in the target"
            )
        return Share(Fate.WAITING, 1, f"{label} differs")

    def _has_same_pending(self, key: bytes, group: Group, copy: Group) -> bool:
        """A pending entry may differ only if the stream no longer has it, because those cannot be copied."""
        differing = {entry_id for entry_id, _ in group.pending.items() ^ copy.pending.items()}
        return not any(any(self._source.entries(key, entry_id, entry_id)) for entry_id in differing)

    def first_uncopied(self, key: bytes, between_steps: Callable[[], None]) -> int | None:
        """Return the ID of an entry that the source has before the copy's end, and that the copy lacks."""
        last_id = self._target.info(key).last_id
        copies = self._target.entries(key, 0, last_id)
        for original in self._source.entries(key, 0, last_id):
            if next((copy for copy in copies if copy.id >= original.id), None) != original:
                return original.id
            between_steps()
        return None

    def compare(self, task: Task, key: bytes) -> list[str]:
        """Compare the entries. After the cutover, the target's clients may have trimmed or deleted some."""
        target = self._target.info(key)
        first_id = target.first_id if task.was_finished else 0
        last_id = min(self._source.info(key).last_id, target.last_id)
        may_lack_until = target.max_deleted_id if task.was_finished else 0
        copies = self._target.entries(key, first_id, last_id)
        copy = next(copies, None)
        for original in self._source.entries(key, first_id, last_id):
            if original == copy:
                copy = next(copies, None)
                continue
            is_only_at_source = copy is None or original.id < copy.id
            if not is_only_at_source or original.id > may_lack_until:
                return [_differ_at(original.id if copy is None else min(original.id, copy.id))]
        return [] if copy is None else [_differ_at(copy.id)]


def _entries(source: StreamInfo, target: StreamInfo) -> list[Share]:
    """Any entry that the target has lost, or that the source has deleted, remains unexplained."""
    uncopied = 0
    if source.last_id > target.last_id:
        uncopied = min(source.length, max(1, source.added - target.added))
    return [Share(Fate.WAITING, uncopied), Share(Fate.IN_TARGET, target.length)]


def _differ_at(entry_id: int) -> str:
    return f"the entries differ at {format_id(entry_id)}"
