"""One comparison of a set of Raft groups, which the catalogue's leader runs.

It goes through the groups in *rounds*. Each round takes the groups that have not been found equal yet, because a
leader changed, a follower was behind or a replica is being rebuilt.

Rules:
- A mismatch is in the catalogue before any replica is rebuilt, so no repair goes unreported.
- If no state can be preferred, every replica keeps a copy. A later move or snapshot then destroys none of them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import chain

import structlog

from cluster.catalogue.comparisons import Mismatch
from cluster.catalogue.machine import METADATA_GROUP
from cluster.model.comparison_commands import ComparisonCommand, RecordComparison, RecordMismatch, RecordRepair
from node.comparison.hashes import KeepCopy, RebuildReplica, ReplicaHashes
from node.comparison.report import LISTED_MAX
from node.comparison.verdict import GroupHashes, Verdict, judge
from node.metadata.service import Metadata
from node.raft_groups.outages import partition_name
from node.raft_groups.registry import GroupRegistry
from plait.common.backoff import Backoff
from plait.wire.errors import NotLeader, PlaitError
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import paced

_logger = structlog.get_logger("plait.node")

BATCH_GROUPS = 16
"""Groups in one request to their leader."""
ROUND_PAUSE_MS = 250
ROUND_PAUSE_MS_MAX = 4_000
"""The pause between two rounds doubles while they settle no group."""
PATIENCE_MS = 10_000
"""A comparison ends once it has settled no group for this long."""
VERSION_JUMP = 100_000
"""How far the catalogue's version jumps if its replicas differ.

They may have counted different versions. Nodes and partitions then wait for versions that the others never reach.
After the jump, all replicas have one version, which is above any that was handed out.
"""


class Sweep:
    """Its methods raise PlaitError if this node no longer leads the catalogue."""

    def __init__(
        self, metadata: Metadata, peers: Peers, groups: GroupRegistry, hashes: ReplicaHashes, ids: Iterable[int]
    ) -> None:
        self._metadata = metadata
        self._catalogue = metadata.catalogue
        self._peers = peers
        self._clock = peers.environment.clock
        self._groups = groups
        self._hashes = hashes
        self._unsettled = dict.fromkeys(ids, Verdict("unknown", "it was not reached"))  # each one's last verdict
        self._leader_hints: dict[int, int] = {}  # the node that the last answer named as a group's leader
        self._rounds = 0
        self._equal = 0
        self._unreplicated = 0
        self.total = len(self._unsettled)

    @property
    def done(self) -> int:
        return self.total - len(self._unsettled)

    async def run(self) -> None:
        """Repeat rounds until every group is settled, or further rounds do not help."""
        await self.run_round(list(self._unsettled))
        progress_ns = self._clock.monotonic_ns()
        backoff = Backoff(ROUND_PAUSE_MS, ROUND_PAUSE_MS_MAX)
        while self._clock.monotonic_ns() - progress_ns < PATIENCE_MS * NS_PER_MS:
            if not self._unsettled:
                return
            await self._clock.sleep_ms(backoff.next())
            done_before = self.done
            unsettled = paced(self._clock, list(self._unsettled))
            await self.run_round([group async for group in unsettled if self._may_settle(group)])
            if self.done > done_before:
                progress_ns = self._clock.monotonic_ns()
                backoff.reset()

    def result(self, request: int) -> RecordComparison:
        mismatches = self._catalogue.comparisons.mismatches
        unknown = [group for group in self._unsettled if group not in mismatches]
        reasons = {group: self._unsettled[group].reason for group in unknown[:LISTED_MAX]}
        different = len(self._unsettled) - len(unknown)
        now_ms = self._clock.wall_ms()
        return RecordComparison(request, self._equal, self._unreplicated, different, len(unknown), reasons, now_ms)

    def _may_settle(self, group: int) -> bool:
        """Return False if a node of the group is down, and the other replicas have been compared already."""
        assignment = self._catalogue.assignment(group)
        if assignment is None or group in self._leader_hints or self._unsettled[group].rebuilds:
            return True
        return all(self._peers.is_up(node) for node in assignment.nodes)

    async def run_round(self, groups: list[int]) -> None:
        by_leader: dict[int, list[int]] = defaultdict(list)
        is_single_node = len(self._catalogue.hosts_by_node()) == 1
        async for group in paced(self._clock, groups):
            assignment = self._catalogue.assignment(group)
            local = self._groups.opened.get(group)
            if assignment is None:  # it has been deleted
                del self._unsettled[group]
            elif is_single_node and local is None:  # the node has read this queue, found it empty and closed it
                await self._settle(group, is_replicated=False)
            elif is_single_node and local is not None and local.failure:
                self._unsettled[group] = Verdict("unknown", f"its replica is out of service: {local.failure}")
            else:
                by_leader[self._probable_leader(group)].append(group)
        for node, led in by_leader.items():
            for start in range(0, len(led), BATCH_GROUPS):
                await self._compare(node, led[start : start + BATCH_GROUPS])
        self._rounds += 1

    def _probable_leader(self, group: int) -> int:
        local = self._groups.opened.get(group)
        known = local.leader_node if local is not None else 0
        if leader := self._leader_hints.get(group) or known:
            return leader
        nodes = self._metadata.leader_hints.nodes_of(group)
        reachable = [node for node in nodes if self._peers.is_up(node)] or nodes
        return reachable[self._rounds % len(reachable)]

    async def _compare(self, node: int, groups: list[int]) -> None:
        self._check_leadership()
        try:
            results = await self._hashes.compare(node, groups)
        except PlaitError:
            results = [GroupHashes(leader=0)] * len(groups)
        for group, hashes in zip(groups, results, strict=True):
            if hashes.replicas:
                self._leader_hints.pop(group, None)
            else:
                self._leader_hints[group] = hashes.leader
            verdict = judge(hashes, self._catalogue.comparisons.mismatches.get(group))
            self._unsettled[group] = verdict
            if verdict.outcome == "equal":
                await self._settle(group, is_replicated=len(hashes.replicas) > 1)
            elif verdict.outcome == "different" and self._catalogue.assignment(group) is not None:
                await self._record_mismatch(group, hashes, verdict)
                for replica in verdict.rebuilds:
                    request = RebuildReplica(group, replica.replica, hashes.term, verdict.successor)
                    await self._tell(replica.node, request)

    async def _settle(self, group: int, is_replicated: bool) -> None:
        if group in self._catalogue.comparisons.mismatches:
            await self._submit(RecordRepair(group, self._clock.wall_ms()))
            _logger.info("replicas are equal again", partition=partition_name(self._catalogue, group))
        del self._unsettled[group]
        if is_replicated:
            self._equal += 1
        else:
            self._unreplicated += 1

    async def _record_mismatch(self, group: int, hashes: GroupHashes, verdict: Verdict) -> None:
        sides = [[replica.node for replica in side] for side in verdict.sides]
        rebuilding = [replica.node for replica in verdict.rebuilds]
        known = self._catalogue.comparisons.mismatches.get(group, Mismatch(group, found_ms=0))
        copied = []
        if not rebuilding:
            if known.is_rebuilding and not all(replica.digest for replica in hashes.replicas):
                return  # the next replica has to wait for the rebuild of this one
            for replica in chain(*verdict.sides):
                is_copied = replica.node in known.copied
                if not is_copied and await self._tell(replica.node, KeepCopy(group, replica.replica)):
                    copied.append(replica.node)
            if not copied and (known.sides, known.leader) == (sides, hashes.leader):
                return
        min_version = self._catalogue.version + VERSION_JUMP if group == METADATA_GROUP else 0
        now_ms = self._clock.wall_ms()
        replicas = sorted(replica.replica for replica in hashes.replicas)
        await self._submit(
            RecordMismatch(
                group, hashes.index, replicas, sides, hashes.leader, rebuilding, copied, min_version, now_ms
            )
        )
        name = partition_name(self._catalogue, group)
        _logger.error("replicas differ", partition=name, index=hashes.index, sides=sides, rebuilding=rebuilding)

    async def _tell(self, node: int, request: RebuildReplica | KeepCopy) -> bool:
        """Return whether a replica has done as told. If not, the next round finds the difference again."""
        try:
            await self._hashes.tell(node, request)
        except PlaitError as error:
            _logger.warning("replica that differs has to wait", group=request.group, node=node, why=error.message)
            return False
        return True

    async def _submit(self, command: ComparisonCommand) -> None:
        self._check_leadership()
        await self._metadata.submit(command)

    def _check_leadership(self) -> None:
        if not self._metadata.replica.ready:
            raise NotLeader("this node no longer leads the catalogue", leader=0)
