"""Mirrors one database's streams, in either direction.

The base class, `Link`, says what each public method must do.

A `Task` is the work on one stream, and a `Level` measures how far it is copied. `guard(task)` catches a permanent
error and stores it in `task.problem`, which stops only that task. A stream's "name" is that of its topic in Plait,
which encodes its database and its Redis key. To "finish" a stream is to cut over to its copy.

`task.previous` is the record that an earlier run of the mirror left for the stream, or None.
"""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import islice, zip_longest

from redis import exceptions

from plait.mapping.redis_keys import key_of, name_of
from plait.mirror.cluster import in_parts
from plait.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.mirror.redis.groups import Group, changes, read_groups
from plait.mirror.redis.server import RedisServer, format_id, mean_bytes
from plait.mirror.redis.stream import StreamCopier
from plait.mirror_protocol.operations import PartitionStatus
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.plural import plural

BLOCK_MS = 100
COMMANDS_PER_STEP = 10
SAMPLE_ENTRIES = 50
_CREATING_GROUP = "plait-mirror"
"""A temporary group. XGROUP CREATE with MKSTREAM is the only way to make a stream without using up an entry ID."""
_TRANSIENT = (
    exceptions.ConnectionError,
    exceptions.TimeoutError,
    exceptions.TryAgainError,
    exceptions.OutOfMemoryError,
)
_TRANSIENT_WORDS = ("outcome_unknown", "NOGROUP", "MASTERDOWN", "BUSY ")


class RedisLink(Link):
    ERRORS = (exceptions.RedisError,)

    def connect(self) -> None:
        self._source = RedisServer(self.context.source, self.context)
        self._target = RedisServer(self.context.target, self.context)
        self._copiers: dict[Task, StreamCopier] = {}
        self._copy_due_s = 0.0

    def translate(self, error: Exception) -> PlaitError:
        text = str(error)
        if isinstance(error, exceptions.AuthenticationError):
            return MirrorError(f"a Redis login was refused: {text}")
        if isinstance(error, _TRANSIENT) or any(word in text for word in _TRANSIENT_WORDS):
            return Unavailable(text)
        if "no such key" in text:
            return MirrorError(
                "it was deleted or has expired; delete the copy, or keep it with `plait mirror finish --force`"
            )
        return MirrorError(text)

    def survey(self) -> list[Item]:
        database = int(self.context.gateway.path or 0)
        labels = {name_of(database, key): key.decode(errors="replace") for key in self._source.streams()}
        return [Item(name, is_queue=False) for name, label in labels.items() if self.context.wants(name, label)]

    def preview(self, item: Item) -> Preview:
        key = _key(item)
        info = self._source.info(key)
        # `added` counts all entries that a stream has ever had, and `length` those that it still has.
        copied = self._target.info(key).added if self._target.call("EXISTS", key) else 0
        count = max(0, min(info.length, info.added - copied))
        sample = list(islice(self._source.entries(key, 0, info.last_id), SAMPLE_ENTRIES))
        preview = Preview(count, count * mean_bytes(sample))
        for name, group in read_groups(self._source, key).items():
            preview.notes.append(
                f"group {name.decode(errors='replace')} follows, with {len(group.pending):,} pending"
            )
        if self._source.call("PTTL", key) >= 0:
            preview.notes.append("its expiry is copied when it is finished")
        return preview

    def notes(self, items: list[Item]) -> list[str]:
        others = max(0, self._source.call("DBSIZE") - len(self._source.streams()))
        return [
            f"not copied: {plural(others, 'key')} of other types, other databases, users and IDMP tokens",
            "a pending entry is left out if the stream no longer has it",
            f"an entry above --max-batch-bytes ({self.context.site.max_batch_bytes:,}) would stop its stream",
        ]

    def create(self, tasks: list[Task]) -> None:
        for task in tasks:
            with self.guard(task):
                key = _key(task.item)
                if not self._target.call("EXISTS", key):
                    self._target.call("XGROUP", "CREATE", key, _CREATING_GROUP, "0", "MKSTREAM")
                    self._target.call("XGROUP", "DESTROY", key, _CREATING_GROUP)
                    task.previous = None  # an earlier mirror's record does not apply to this new stream
                elif self._target.info(key).last_id and task.previous is None:
                    # The stream has had entries, and no earlier mirror wrote them.
                    raise MirrorError("the target has another stream under this key; rename or delete it")

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        for task, (status,) in claimed.items():  # a stream has one partition
            self._keep_copying()
            with self.guard(task):
                self._copiers[task] = StreamCopier(
                    self.context, task, _key(task.item), self._source, self._target, status.end
                )

    def stop(self, task: Task) -> None:
        self._copiers.pop(task, None)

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
                copier = self._copiers[task]
                wanted = read_groups(self._source, copier.key, self._keep_copying)
                current = read_groups(self._target, copier.key, self._keep_copying)
                # Raise if the source was recreated. Otherwise the new stream's groups would replace the copy's.
                copier.check()
                for commands in in_parts(changes(copier.key, wanted, current, copier.last_id), COMMANDS_PER_STEP):
                    self._target.call_all(commands)
                    self._keep_copying()
                copier.follow_removals()

    def before_finish(self, task: Task) -> None:
        """Copy the key's TTL at the cutover.

        If that were done earlier, the copy could expire while clients keep extending the TTL at the source.
        """
        key = _key(task.item)
        left_ms = self._source.call("PTTL", key)
        if left_ms > 0:
            self._target.call("PEXPIRE", key, left_ms)

    def compare(self, task: Task) -> list[str]:
        """Describe how the copy differs from the source.

        After the cutover, the target's clients may have added, trimmed and read entries. That is no difference.
        """
        key = _key(task.item)
        is_finished = task.previous is not None and task.previous.stage == "finished"
        target = self._target.info(key)
        source = self._source.info(key)
        differences = []
        if source.last_id > target.last_id:
            differences.append(f"the entries after {format_id(target.last_id)} are not copied")
        if source.last_id < target.last_id and not is_finished:
            differences.append(f"the source has lost the entries after {format_id(source.last_id)}")
        first_id = target.first_id if is_finished else 0
        last_id = min(source.last_id, target.last_id)
        source_entries = self._source.entries(key, first_id, last_id)
        target_entries = self._target.entries(key, first_id, last_id)
        for original, copy in zip_longest(source_entries, target_entries):
            if original != copy:
                differing_id = min(entry.id for entry in (original, copy) if entry)
                differences.append(f"the entries differ at {format_id(differing_id)}")
                break
        copies = read_groups(self._target, key)
        for name, group in read_groups(self._source, key).items():
            if name not in copies or not self._is_copy(key, group, copies[name], is_finished):
                differences.append(f"group {name.decode(errors='replace')} differs")
        return differences

    def _is_copy(self, key: bytes, group: Group, copy: Group, is_finished: bool) -> bool:
        """Return whether the target's consumer group `copy` matches the source's `group`."""
        if is_finished:  # its consumers may have read further in the target
            return copy.last_id >= group.last_id
        if copy.last_id != group.last_id:
            return False
        # A pending entry may differ only if the stream no longer has it, because those cannot be copied.
        differing = {entry_id for entry_id, _ in group.pending.items() ^ copy.pending.items()}
        for entry_id in differing:
            is_in_stream = any(self._source.entries(key, entry_id, entry_id))
            if is_in_stream:
                return False
        return True


def _key(item: Item) -> bytes:
    _, key = key_of(item.name)
    assert key is not None, "the name was made from a key"
    return key
