"""Mirrors one database's streams, in either direction.

The base class, `Link`, says what each public method must do.

A `Task` is the work on one stream, and a `Level` measures how far it is copied. `guard(task)` catches a permanent
error and stores it in `task.problem`, which stops only that task. A stream's "name" is that of its topic in Plait,
which encodes its database and its Redis key. To "finish" a stream is to cut over to its copy.

`task.previous` is the record that an earlier run of the mirror left for the stream, or None.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import islice

from redis import exceptions

from plait.common.plural import plural
from plait.tools.mirror import keeping
from plait.tools.mirror.account import ENTRIES, Account, Fate
from plait.tools.mirror.group_notes import groups_to_delete, note_finish, read_notes
from plait.tools.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.tools.mirror.redis.audit import TARGET_IS_REPLICA, StreamAudit
from plait.tools.mirror.redis.group_copier import GroupCopier
from plait.tools.mirror.redis.groups import read_groups
from plait.tools.mirror.redis.origin import NotedEnd, check_count, foreign_entries
from plait.tools.mirror.redis.server import ID_MAX, RedisServer, format_id, mean_bytes
from plait.tools.mirror.redis.stream import Diverged, StreamCopier
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.mapping.redis_keys import key_of, name_of
from plait.wire.mirror.operations import Inspect, PartitionStatus

BLOCK_MS = 100
COMPARED_ENTRIES = 200_000
SAMPLE_ENTRIES = 50
_CREATING_GROUP = "plait-mirror"
"""A temporary group. XGROUP CREATE with MKSTREAM is the only way to make a stream without using up an entry ID."""
_TRANSIENT = (
    exceptions.ConnectionError,
    exceptions.TimeoutError,
    exceptions.TryAgainError,
    exceptions.OutOfMemoryError,
)
_TRANSIENT_WORDS = ("outcome_unknown", "NOGROUP", "MASTERDOWN", "NOREPLICAS", "BUSY ")
_CLOSED_WORDS = ("closed by server", "reset by peer", "Broken pipe")
_BUFFER_ADVICE = "If that repeats, raise Redis's client-output-buffer-limit and client-query-buffer-limit to 16mb"


class RedisLink(Link):
    ERRORS = (exceptions.RedisError,)

    def connect(self) -> None:
        self._source = RedisServer(self.context.source, self.context)
        self._target = RedisServer(self.context.target, self.context)
        self._copiers: dict[Task, StreamCopier] = {}
        self._groups: dict[Task, GroupCopier] = {}
        self._audit = StreamAudit(self.context, self._source, self._target)
        self._copy_due_s = 0.0
        self._redis = self._source if self.context.is_inbound else self._target
        self._evicted_when_connected = self._redis.count_evicted()
        self._refuse_own_cluster()
        gateway = self._target if self.context.is_inbound else self._source
        self.check_gateway(gateway.is_plait_cluster(self.context.site.cluster_id))

    def _refuse_own_cluster(self) -> None:
        self.context.refuse_itself(self._redis.is_plait_cluster(self.context.site.cluster_id))

    def translate(self, error: Exception) -> PlaitError:
        _, _, text = str(error).rpartition(" of pipeline caused error: ")  # without the command and its data
        if isinstance(error, exceptions.AuthenticationError):
            return MirrorError(f"a Redis login was refused: {text}")
        if isinstance(error, exceptions.ConnectionError) and any(word in text for word in _CLOSED_WORDS):
            return Unavailable(f"{text} {_BUFFER_ADVICE}")
        if isinstance(error, _TRANSIENT) or any(word in text for word in _TRANSIENT_WORDS):
            return Unavailable(text)
        if "no such key" in text and not self.context.is_inbound:
            return Diverged("one broker no longer has it; if Plait does, start the mirror again to copy it all")
        if "no such key" in text:
            return Diverged("it was deleted; delete the copy, or keep it with `plait mirror finish --force`")
        return MirrorError(text)

    @contextmanager
    def guard(self, task: Task) -> Iterator[None]:
        """Like `Link.guard`. But if a stream is gone at the time at which it was to expire, its copy goes too."""
        with super().guard(task):
            try:
                with self.translating():
                    yield
            except Diverged:
                if not task.is_due_to_expire:
                    raise
                task.has_expired = True
                if task in self._copiers:
                    self._copiers[task].delete_expired_copy()

    def survey(self) -> list[Item]:
        database = int(self.context.gateway.path or 0)
        labels = {name_of(database, key): key.decode(errors="replace") for key in self._source.streams()}
        items = [Item(name, is_queue=False) for name, label in labels.items() if self.context.wants(name, label)]
        for item in self.unlisted(labels, is_queue=False):
            own_database, key = key_of(item.name)
            if own_database == database and key and self.context.wants(item.name, key.decode(errors="replace")):
                items.append(item)
        return items

    def check(self, task: Task) -> None:
        if self._target.is_replica:
            raise MirrorError(TARGET_IS_REPLICA)
        key = _key(task.item)
        in_target = self._target.info_if_exists(key)
        if in_target is None or not in_target.last_id:
            return
        if task.previous is None:  # the stream has had entries, and no earlier mirror wrote them
            raise MirrorError(
                f"{self.context.target.url} has another stream under this key; "
                "if that is the broker to copy into, rename the key there"
            )
        if not self.context.is_inbound:
            (status,) = self.context.plait.run(Inspect(task.key))
            check_count(task, in_target, status)
            end = NotedEnd.read(read_notes(self.context, [task])[task])
            if end is not None and end.is_replaced(in_target, self._source, key):
                raise foreign_entries(in_target.last_id)

    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        self.context.refresh()
        self._source.read_role()
        self._target.read_role()
        accounts = {}
        for task, groups in groups_to_delete(self.context, tasks).items():
            with self.guard(task):
                accounts[task] = self._audit.account(task, _key(task.item), groups)
                if self.context.is_inbound and not task.was_finished:  # Redis has no retention of its own
                    copy = self.context.local.get(task.name)
                    accounts[task].doubts += keeping.retention_doubts(copy, source_ms=None, source_bytes=None)
        self._compare_before_finish(accounts)
        self._add_evictions(accounts)
        self._refuse_own_cluster()  # the client reconnects unnoticed, and the address may lead elsewhere by now
        return accounts

    def _add_evictions(self, accounts: dict[Task, Account]) -> None:
        """The mirror's own requests take memory, so it may have cost another application its stream."""
        evicted = self._redis.count_evicted()
        for task, account in accounts.items():
            before = self._evicted_when_connected if task.evicted_before is None else task.evicted_before
            if evicted > before:
                account.doubts.append(
                    f"Redis has evicted {plural(evicted - before, 'key')} since this command started. "
                    "See whether a stream is missing there, raise maxmemory, and run it again"
                )

    def _compare_before_finish(self, accounts: dict[Task, Account]) -> None:
        """Compare as many streams as a cutover has time for. Equal counters do not prove equal entries."""
        sizes = {
            task: account.count(Fate.IN_TARGET, ENTRIES)
            for task, account in accounts.items()
            if task.run and not account.objections()
        }
        entries_left = COMPARED_ENTRIES
        for task in sorted(sizes, key=sizes.__getitem__):
            entries_left -= sizes[task]
            if entries_left < 0:
                return
            with self.guard(task):
                accounts[task].doubts += self.compare(task)

    def preview(self, item: Item) -> Preview:
        key = _key(item)
        preview = Preview(mean_bytes(list(islice(self._source.entries(key, 0, ID_MAX), SAMPLE_ENTRIES))))
        for name, group in read_groups(self._source, key).items():
            preview.notes.append(
                f"group {name.decode(errors='replace')} follows, with {len(group.pending):,} pending"
            )
        if self._source.call("PTTL", key) >= 0:
            preview.notes.append("the copy expires with it")
        return preview

    def notes(self, items: list[Item]) -> list[str]:
        others = max(0, self._source.call("DBSIZE") - len(self._source.streams()))
        free_bytes = self._redis.bytes_before_eviction()
        evicts = [] if free_bytes is None else [f"Redis evicts keys once it holds another {free_bytes:,} bytes"]
        return [
            *evicts,
            f"not copied: {plural(others, 'key')} of other types, other databases, users, IDMP tokens and XCFGSET",
            "a pending entry is left out if the stream no longer has it",
            f"an entry above --max-record-bytes ({self.context.site.max_batch_bytes:,}) would stop its stream",
        ]

    def create(self, tasks: list[Task]) -> None:
        for task in tasks:
            with self.guard(task):
                key = _key(task.item)
                if not self._target.call("EXISTS", key):
                    self._target.call("XGROUP", "CREATE", key, _CREATING_GROUP, "0", "MKSTREAM")
                    self._target.call("XGROUP", "DESTROY", key, _CREATING_GROUP)
                    task.previous = None  # an earlier mirror's record does not apply to this new stream

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        notes = read_notes(self.context, list(claimed))
        evicted = self._redis.count_evicted()
        for task in claimed:
            if task.evicted_before is None:
                task.evicted_before = evicted
        for task, (status,) in claimed.items():  # a stream has one partition
            self._keep_copying()
            with self.guard(task):
                self._check_earlier_copy(_key(task.item))
                copier = StreamCopier(self.context, task, _key(task.item), self._source, self._target, status)
                self._copiers[task] = copier
                self._groups[task] = GroupCopier(
                    self.context, task, copier, self._source, self._target, notes[task]
                )
                copier.follow_expiry(is_last=False)

    def _check_earlier_copy(self, key: bytes) -> None:
        """Raise Diverged if the source has been restored. Its counters cannot always show that."""
        entry_id = None if self.context.job.force else self._audit.first_uncopied(key, self._keep_copying)
        if entry_id is not None:
            raise Diverged(
                f"the copy lacks the source's entry {format_id(entry_id)}, so one was trimmed or restored. "
                f"Delete the copy at {self.context.target.url} to start again, or keep it, without what it lacks, "
                "with `plait mirror finish --force`"
            )

    def stop(self, task: Task) -> None:
        self._copiers.pop(task, None)
        self._groups.pop(task, None)

    def copy(self) -> None:
        self._copy(BLOCK_MS)

    def _keep_copying(self) -> None:
        """Copy new entries, if that is due.

        Slow steps call this in between, because a short capped stream soon trims entries that are not yet copied.
        """
        if time.monotonic() >= self._copy_due_s:
            self._copy(block_ms=None)

    def _copy(self, block_ms: int | None) -> None:
        ready = self._find_ready(block_ms)
        for task, copier in self._copiers.items():
            if copier.key in ready and task.is_active:
                with self.guard(task):
                    copier.copy()
        self._copy_due_s = time.monotonic() + BLOCK_MS / 1_000

    def _find_ready(self, block_ms: int | None) -> set[bytes]:
        """Return the keys of the streams that may have new entries."""
        positions = {copier.key: format_id(copier.last_id) for copier in self._copiers.values()}
        block = ("BLOCK", block_ms) if block_ms else ()
        try:
            reply = self._source.call("XREAD", "COUNT", 1, *block, "STREAMS", *positions, *positions.values())
        except exceptions.ResponseError:  # there are no streams, or one has an error that its own read will show
            time.sleep((block_ms or 0) / 1_000)
            return set(positions)
        return {key for key, _ in reply or ()}

    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        levels = {}
        for task in tasks:
            self._keep_copying()
            with self.guard(task):
                copier = self._copiers[task]
                state = None
                if with_readers:  # an active consumer shows as a change of the groups or of the length
                    groups = read_groups(self._source, copier.key, self._keep_copying)
                    source_info = copier.check()  # raises if the source was recreated
                    state = (groups, source_info.length)
                levels[task] = replace(copier.measure(), reader_state=state)
        return levels

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        for task in tasks:
            with self.guard(task):
                self._groups[task].sync(self._keep_copying)
                self._copiers[task].follow_removals()
                self._copiers[task].follow_expiry(is_last=False)

    def before_finish(self, tasks: list[Task]) -> None:
        notes = {task: dict(self._groups[task].known) for task in tasks if task in self._groups}
        for task in notes:
            with self.guard(task):
                notes[task] |= NotedEnd.of(self._redis.info(_key(task.item))).as_notes()
        note_finish(self.context, notes)
        for task in tasks:
            if task in self._copiers:
                with self.guard(task):
                    self._copiers[task].follow_expiry(is_last=True)

    def compare(self, task: Task) -> list[str]:
        return self._audit.compare(task, _key(task.item))


def _key(item: Item) -> bytes:
    _, key = key_of(item.name)
    assert key is not None, "the name was made from a key"
    return key
