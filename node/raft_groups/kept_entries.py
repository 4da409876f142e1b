"""Keeps the entries that a new leader overwrites, if they may have been confirmed.

Raft overwrites only entries that were never committed, provided that no disk forgets. But a node that starts on a
block-level snapshot of its disk has forgotten, and nothing shows it. It can help to elect a leader that lacks
confirmed entries. The replica that still has them often cannot tell, because the commit index is not stored.

Rule: entries are discarded without a copy only if every other replica's node is connected, and has not restarted
since they were written. A replica whose entries are known to be committed is kept whole, and then replaced.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import structlog
from msgspec import Struct

from cluster.catalogue.machine import METADATA_GROUP
from plait.wire.errors import PlaitError, StorageDamaged
from replication.group.driver import Group
from replication.machine.interface import KIND_MEMBERSHIP, KIND_NOOP, Entry
from replication.peers.peers import Peers
from replication.runtime.environment import Environment
from replication.storage import diverged
from replication.storage.log import GroupLog
from replication.storage.snapshot_install import THREAD_QUEUE
from replication.storage.store import Store

_logger = structlog.get_logger("plait.node")

FILE_BYTES = 4 << 20
"""Payload bytes per file of kept entries."""
RETRY_MS = 5_000
"""Interval between attempts to keep a replica, and between checks of whether the kept files still exist."""
MAY_BE_CONFIRMED = "a new leader has overwritten entries here that may have been confirmed"
WERE_CONFIRMED = "a new leader lacks entries that were confirmed, and this node has kept them"


class _Tail(Struct, frozen=True):
    """The entries of a log from `first_index` to its end."""

    first_index: int
    last_index: int
    last_term: int


class KeptEntries:
    """Decides for a node's replicas whether they may discard entries, and reports those that were kept."""

    def __init__(
        self, environment: Environment, peers: Peers, store: Store, on_lost: Callable[[int, int], None]
    ) -> None:
        """Create it before any peer connects. `on_lost` takes a Raft group and the replica to replace."""
        self._environment = environment
        self._peers = peers
        self._store = store
        self._on_lost = on_lost
        self._known_starts = {node: known.number for node, known in peers.incarnations.items()}
        self._restarted: set[int] = set()
        self._ends_at_restart: dict[int, int] = {}  # by log id: its last index when a peer's restart was noticed
        self._keeping: set[int] = set()  # log ids
        self._kept: dict[int, _Tail] = {}  # by log id, until the entries are discarded
        self._suspects: dict[int, set[int]] = {}  # by Raft group: the nodes whose restart makes it a problem
        self._contradicted: set[int] = set()  # Raft groups
        self._is_watching = False
        peers.on_node.append(self._node_changed)

    def may_discard(self, group: Group, log: GroupLog, first_index: int, is_conflict: bool) -> bool:
        """Return whether a replica may discard its entries from `first_index`. If not, begin to keep them.

        Without `is_conflict`, a snapshot replaces the entries, and the leader may well have had the same ones.
        """
        if log.group in self._keeping:
            return False
        tail = _Tail(first_index, log.last_index, log.last_term)
        suspects = self._nodes_that_may_have_forgotten(group, log, first_index)
        is_kept = self._kept.get(log.group) == tail
        if suspects and not is_kept and not _holds_no_data(log, tail):
            self._keeping.add(log.group)
            reported = suspects if is_conflict else set()
            self._environment.tasks.spawn("keep entries", self._keep, group.group, log, tail, reported)
            return False
        if is_conflict:
            self._kept.pop(log.group, None)
            self._ends_at_restart[log.group] = min(self._ends_at_restart.get(log.group, 0), first_index - 1)
        return True

    def on_contradicted(self, group: Group) -> None:
        """Keep and then replace a replica that has stopped because its leader contradicts a committed entry."""
        self._environment.tasks.spawn("keep replica", self._keep_replica, group)

    def problems(self) -> dict[str, str]:
        """Return the warnings for the cluster's status, each with its fix."""
        files = f"the files in {diverged.FOLDER}/"
        found = {}
        if self._contradicted:
            fix = (
                f"a node was started on an older copy of its disk; save what you need of {files}, and delete them"
            )
            found[WERE_CONFIRMED] = fix
        if any(not suspects.isdisjoint(self._restarted) for suspects in self._suspects.values()):
            fix = (
                f"unless a node was started on an older copy of its disk, they never were; {files} have them, and "
                "this warning ends when you delete those"
            )
            found[MAY_BE_CONFIRMED] = fix
        return found

    def _nodes_that_may_have_forgotten(self, group: Group, log: GroupLog, first_index: int) -> set[int]:
        nodes = set(group.membership.members().values())
        suspects = set(self._peers.down_among(nodes))
        if first_index <= self._ends_at_restart.get(log.group, 0):
            suspects |= nodes & self._restarted
        return suspects

    def _node_changed(self, node: int, up: bool) -> None:
        start = self._peers.last_incarnation(node).number
        if not up or start == self._known_starts.get(node, 1):
            return
        self._known_starts[node] = start
        self._restarted.add(node)
        self._ends_at_restart = {log_id: self._store.log(log_id).last_index for log_id in self._store.groups()}

    async def _keep(self, group: int, log: GroupLog, tail: _Tail, suspects: set[int]) -> None:
        try:
            count = await self._write_files(group, log, tail)
        except (OSError, PlaitError) as error:  # the replica stays as it is, and tries again
            _logger.error("entries cannot be kept", group=group, why=str(error))
            await self._environment.clock.sleep_ms(RETRY_MS)
            return
        finally:
            self._keeping.discard(log.group)
        self._kept[log.group] = tail
        if count:
            _logger.warning(
                "entries that may have been confirmed are kept aside",
                group=group,
                entries=count,
                files=diverged.files_pattern(group),
            )
            self._suspects.setdefault(group, set()).update(suspects)
            self._watch_files()

    async def _write_files(self, group: int, log: GroupLog, tail: _Tail) -> int:
        """Write the readable entries that have data, and return their number."""
        count = 0
        index = tail.first_index
        while index <= tail.last_index:
            try:
                entries = await log.read(index, FILE_BYTES)
            except StorageDamaged:
                entries = []
            index = entries[-1].index + 1 if entries else index + 1
            if kept := _with_data(entries):
                write = partial(diverged.keep_entries, self._environment.disk, group, kept)
                await self._environment.tasks.offload(THREAD_QUEUE, write)
                count += len(kept)
        return count

    async def _keep_replica(self, group: Group) -> None:
        while not group.stopped:
            try:
                await group.keep_copy(group.applied_index)
            except PlaitError as error:
                _logger.error("entries cannot be kept", group=group.group, why=error.message)
                await self._environment.clock.sleep_ms(RETRY_MS)
                continue
            _logger.error(
                "confirmed entries are kept aside", group=group.group, files=diverged.files_pattern(group.group)
            )
            self._contradicted.add(group.group)
            self._watch_files()
            if group.group != METADATA_GROUP:  # a node that has lost its catalogue is replaced as a whole
                self._on_lost(group.group, group.replica)
            return

    def _watch_files(self) -> None:
        if not self._is_watching:
            self._is_watching = True
            self._environment.tasks.spawn("kept entries", self._forget_deleted)

    async def _forget_deleted(self) -> None:
        """End the report for each Raft group whose files the operator has deleted."""
        find = partial(diverged.groups_with_files, self._environment.disk)
        while self._suspects or self._contradicted:
            await self._environment.clock.sleep_ms(RETRY_MS)
            reported = {*self._suspects, *self._contradicted}
            with suppress(OSError):
                for group in reported - await self._environment.tasks.offload(THREAD_QUEUE, find):
                    self._suspects.pop(group, None)
                    self._contradicted.discard(group)
        self._is_watching = False


def _with_data(entries: Sequence[Entry]) -> list[Entry]:
    return [entry for entry in entries if entry.kind not in (KIND_NOOP, KIND_MEMBERSHIP)]


def _holds_no_data(log: GroupLog, tail: _Tail) -> bool:
    """Return whether the entries are all in memory, and all Raft's own."""
    entries = log.cached(tail.first_index, FILE_BYTES)
    return bool(entries and entries[-1].index == tail.last_index and not _with_data(entries))
