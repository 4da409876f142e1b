"""One node's share of each open cut.

The share has the states of the Raft groups that this node led at the moment of the cut. The node that takes the
cut (`cuts.py`) calls `pause`, `begin` and `report`. The backup then calls `read`, and `keep` as a heartbeat.

This is copy-on-write: a state is saved only when it is read or is about to change, so an idle partition costs next
to nothing. The log entries that a saved state refers to are *pinned*, and stay on disk until the cut is released.
A saved state's `live` ranges are the offsets of those entries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct, msgpack

from cluster.catalogue.backup import is_exclusive
from cluster.catalogue.machine import METADATA_GROUP
from cluster.transactions.table import COMMITTING
from node.broker.backup.states import save_definitions, save_offsets, save_strings
from node.broker.service import BrokerContext, BrokerService
from node.partition.backup.saved_state import SavedState, latest_of, with_pinned
from plait.wire.backup.operations import (
    CUT_IDLE_MS,
    Batches,
    CountRecords,
    ReadBatches,
    ReadState,
    StateChunk,
    cut_lost,
)
from plait.wire.backup.pages import PAGE_BYTES
from plait.wire.errors import StorageDamaged, Unavailable
from replication.group.driver import Group
from replication.machine.interface import Range
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import paced

CUTS_MAX = 8
"""Maximum open cuts. A further cut replaces the one that has been idle for longest."""
UNUSED_LOG_ENTRIES = 2
"""The entries in an unused group's log: its members, and its first leader's empty entry."""


class Paused(Struct):
    catalogue_version: int
    committed: list[tuple[int, int]]
    """The (producer id, serial) of each transaction being committed. Serials order a producer's transactions."""


class Replica(Struct, array_like=True, gc=False):
    """What a node reports about one of its replicas."""

    term: int
    is_used: bool
    """Whether its log may hold a client's request."""
    voters: list[list[int]] = []
    """From a leader only: the voters' node ids. There is one list, or two during a membership change."""
    version: int = 0
    """Identifies the saved state, so that a backup can skip an unchanged one. 0 if there is nothing to copy.

    It is the applied index. But the saved state may include commits of transactions that the group has not
    applied yet. The index then does not identify the state, and is negated to show that.
    """


class Report(Struct):
    pause_ms: float
    replicas: dict[int, Replica]


class _Led(Struct, eq=False):
    """A Raft group that this node led at the cut."""

    group: Group
    state: SavedState | Callable[[], SavedState]
    """The saved state, or until it is needed, the function that saves it."""

    def saved(self) -> SavedState:
        if not isinstance(self.state, SavedState):
            self.state = self.state()
        return self.state


class _Share(Struct, eq=False):
    unreported: dict[int, Group]
    """The Raft groups whose roles are not yet recorded in `replicas` and `led`. All three are by group id."""
    committed: set[tuple[int, int]]
    """The transactions to save as committed, collected from all nodes (see `Paused.committed`)."""
    expires_ns: int = 0
    replicas: dict[int, Replica] = {}
    led: dict[int, _Led] = {}


class LocalCuts(BrokerService):
    """While a cut is open, this is the observer of the node's `ApplyGate`.

    Every Raft group passes that gate before its state changes. While the gate is closed, the groups replicate and
    commit, but apply nothing.
    """

    def __init__(self, context: BrokerContext, key_of_string: Callable[[str], str]) -> None:
        super().__init__(context)
        self._groups = context.replicas.groups
        self._groups.is_being_copied = self._is_being_copied
        self._gate = self._groups.gate
        self._key_of_string = key_of_string
        self._shares: dict[str, _Share] = {}  # the oldest first
        self._paused_since_ns: dict[str, int] = {}

    def pause(self, cut: str, limit_ms: int) -> Paused:
        """Apply no entries until `begin`, or for `limit_ms` at most."""

        async def end_pause() -> None:
            await self._clock.sleep_ms(limit_ms)
            self._resume(cut)

        self._gate.closed_by.add(cut)
        self._paused_since_ns[cut] = self._clock.monotonic_ns()
        self._tasks.spawn("cut/pause", end_pause)
        return Paused(self._catalogue.version, self.committed())

    def committed(self) -> list[tuple[int, int]]:
        """List the transactions whose commit is decided, and which a participant may not have applied yet."""
        committing = []
        for coordinator in self._replicas.coordinators.all():
            table = coordinator.state.transactions.table
            for name in table.active:
                transaction = table.get(name)
                if transaction and transaction.state == COMMITTING:
                    committing.append((transaction.producer_id, transaction.serial))
        return committing

    def begin(self, cut: str, committed: list[tuple[int, int]], *, after_pause: bool) -> float:
        """Make the present states part of a cut, and return how long the pause was in milliseconds.

        `after_pause` is False on the node that takes the cut, which does not pause.
        """
        if after_pause and cut not in self._paused_since_ns:
            raise Unavailable("the pause for a backup has timed out")
        if len(self._shares) >= CUTS_MAX:
            longest_idle = min(self._shares, key=lambda other: self._shares[other].expires_ns)
            self._release(longest_idle)
        share = _Share(unreported=dict(self._groups.opened), committed=set(committed))
        self._shares[cut] = share
        # Every stored replica starts as used, because one that is only on disk may hold anything.
        # `_record_replica` replaces the entries of the open replicas later.
        share.replicas = dict.fromkeys(self._groups.stored_groups(), Replica(term=0, is_used=True))
        self._gate.observer = self
        self._renew(cut)
        self._tasks.spawn("cut/expiry", self._expire, cut)
        return self._resume(cut)

    def add_definitions(self, cut: str) -> None:
        saved = save_definitions(self._catalogue)
        self._shares[cut].led[METADATA_GROUP] = _Led(self._groups.opened[METADATA_GROUP], saved)

    async def report(self, cut: str, pause_ms: float) -> Report:
        share = self._find(cut)
        async for group in paced(self._clock, list(share.unreported)):
            self._record_replica(share, group)
        return Report(pause_ms, share.replicas)

    def keep(self, cut: str, keeps: bool) -> None:
        """Renew a cut if `keeps` is true, and otherwise release it."""
        if keeps and cut in self._shares:
            self._renew(cut)
        else:
            self._release(cut)

    def _renew(self, cut: str) -> None:
        self._shares[cut].expires_ns = self._clock.monotonic_ns() + CUT_IDLE_MS * NS_PER_MS

    def _release(self, cut: str) -> None:
        share = self._shares.pop(cut, None)
        if share is None:  # this node may have paused for a cut that never began here
            self._resume(cut)
            return
        self._gate.observer = self if self._shares else None
        for led in share.led.values():
            if isinstance(led.state, SavedState) and led.state.live and not led.group.stopped:
                led.group.release()  # lets it delete the entries that were pinned
        self._groups.drop_postponed()  # deletes the removed replicas that were kept for a cut

    async def read(self, request: ReadState | ReadBatches | CountRecords) -> StateChunk | Batches | list[int]:
        part = request.part
        saved = self._saved(request.cut, request.part.group)
        live = saved.live  # the ranges of offsets that still have messages
        if isinstance(request, CountRecords):
            return [live.count_within(first, end - 1) async for first, end in paced(self._clock, request.spans)]
        if isinstance(request, ReadState):
            data, count = await saved.encoded(self._clock)
            start = saved.end
            if live:
                start, _ = live[0]  # the first offset that has a message
            return StateChunk(
                data=data[request.position : request.position + PAGE_BYTES],
                size_bytes=len(data),
                count=count,
                start=start,
                end=saved.end,
                records=live.count_within(0, saved.end - 1),
                tier=saved.tier,
            )
        name = f"{part.name}/{part.partition}"
        try:
            batches, records, is_complete = await saved.read(name, request.first, request.end, self._clock)
        except StorageDamaged:
            self._saved(request.cut, part.group)  # raises if the real cause is that the cut was lost
            raise
        self._saved(request.cut, part.group)  # raises if the cut, and so its pins, ended during the read
        # A tiered topic (one with `local_retention`) also needs the batches' latest log time, record timestamp and
        # Redis stream ID.
        latest = latest_of(batches) if part.local_retention and batches else (0, 0, b"")
        next_offset = request.end if is_complete else batches[-1].end
        return Batches(msgpack.encode(batches), next_offset, records, latest)

    # Called through the `ApplyGate`

    def before_apply(self, group: int) -> None:
        for share in self._shares.values():
            if group in share.unreported:
                self._record_replica(share, group)
            if group in share.led:
                share.led[group].saved()  # saves the state now, before the entry changes it

    def before_install(self, group: int) -> None:
        """Give up a group whose log a Raft snapshot is about to replace. The definitions need no log."""
        if group == METADATA_GROUP:
            return
        for share in self._shares.values():
            self._record_replica(share, group)
            share.led.pop(group, None)

    def with_pinned(self, group: object, live: Sequence[Range]) -> Sequence[Range]:
        """Add the log entries that open cuts need to the `live` ranges, which a group keeps on disk."""
        assert isinstance(group, Group)
        states = []
        for share in self._shares.values():
            led = share.led.get(group.group)
            if led is None or led.group is not group:  # not led at the cut, or replaced by a new replica since
                continue
            if isinstance(led.state, SavedState) and led.state.live:
                states.append(led.state)
        return with_pinned(states, live)  # the imported function, not this method

    # Helpers

    async def _expire(self, cut: str) -> None:
        while cut in self._shares:
            expires_ns = self._shares[cut].expires_ns
            if expires_ns <= self._clock.monotonic_ns():
                break
            await self._clock.sleep_until(expires_ns)
        self._release(cut)

    def _is_being_copied(self, group: int) -> bool:
        return any(group in share.led and share.led[group].saved().live for share in self._shares.values())

    def _resume(self, cut: str) -> float:
        """End the pause for a cut, and return how long it was in milliseconds, or 0 if there was none."""
        now_ns = self._clock.monotonic_ns()
        self._gate.open(cut)
        return (now_ns - self._paused_since_ns.pop(cut, now_ns)) / NS_PER_MS

    def _find(self, cut: str) -> _Share:
        share = self._shares.get(cut)
        if share is None:
            node = self._metadata.node_id
            raise cut_lost(f"node {node} restarted, or did not hear from it for {CUT_IDLE_MS // 1_000} s")
        return share

    def _saved(self, cut: str, group: int) -> SavedState:
        led = self._find(cut).led.get(group)
        if led is None:
            raise cut_lost(f"a replica on node {self._metadata.node_id} was replaced")
        return led.saved()

    def _record_replica(self, share: _Share, group_id: int) -> None:
        """Record a replica's term for the report and, if it leads, how to save its state.

        This runs after the cut, but before the replica applies another entry. A leader becomes `ready` by applying
        one, so a leader that is ready now was ready at the cut.
        """
        group = share.unreported.pop(group_id, None)
        replicas = self._replicas
        if group is None or group is not replicas.group(group_id):
            return  # it is already recorded, was replaced, or is the metadata's group
        partition = replicas.partition_of(group_id)
        # Only a healthy partition can count as unused. For a coordinator or Redis strings, `partition` is None.
        is_used = partition is None or partition.log.last_index > UNUSED_LOG_ENTRIES or bool(group.failure)
        replica = Replica(group.term, is_used)
        share.replicas[group_id] = replica
        if not group.ready:  # only a leader saves its state
            return
        replica.voters = [list(voter_set.values()) for voter_set in group.membership.voter_sets()]
        # Committed transactions are added to the saved state, which the applied index then no longer identifies.
        adds_commits = bool(share.committed)
        if partition is not None:
            if partition.state.imported.is_active or is_exclusive(partition.topic):
                return  # a backup omits exclusive queues, and partitions that are being restored
            adds_commits = adds_commits and bool(partition.state.transactions.open)
            share.led[group_id] = _Led(group, partial(partition.save, share.committed))
        elif (coordinator := replicas.coordinator(group_id)) is not None:
            share.led[group_id] = _Led(group, partial(save_offsets, coordinator.state, share.committed))
        elif (strings := replicas.strings(group_id)) is not None:
            adds_commits = False  # strings take no part in these transactions
            share.led[group_id] = _Led(group, partial(save_strings, strings, self._key_of_string))
        # A negative version tells the backup not to rely on the index (see `Replica.version`).
        replica.version = -group.applied_index if adds_commits else group.applied_index
