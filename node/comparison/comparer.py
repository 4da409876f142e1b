"""Decides when replicas are compared, and serves `plait cluster compare`. Only the catalogue's leader works.

Requests and results are in the catalogue, so a new leader starts a comparison again if its predecessor did not
finish it, and restarts do not put the next one off.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import structlog
import trio
from msgspec import msgpack

from cluster.catalogue.machine import METADATA_GROUP
from cluster.model.comparison_commands import KeepReplica, RequestComparison
from cluster.model.features import FLOOR
from node.comparison.hashes import ReplicaHashes
from node.comparison.report import LISTED_MAX, describe_comparisons
from node.comparison.results import ComparisonProgress
from node.comparison.sweep import Sweep
from node.metadata.service import Metadata
from node.raft_groups.leader_moves import MoveLeader
from node.raft_groups.outages import partition_name
from node.raft_groups.registry import GroupRegistry
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError, Unavailable
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, spawn

_logger = structlog.get_logger("plait.node")

CHANNEL = "comparison"
"""Peer channel."""
RECHECK_MS = 15_000
"""The interval at which the groups with an open mismatch are compared again."""
WAIT_MS_MAX = 60_000
"""The longest wait before the schedule is read again, since the wall clock may have jumped."""
FAILURE_PAUSE_MS = 1_000


class AskProgress(Message):
    """The response's payload is a ComparisonProgress. See `Comparer.progress`."""

    request: int
    keep: dict[str, int]


class Comparer:
    def __init__(
        self,
        metadata: Metadata,
        peers: Peers,
        groups: GroupRegistry,
        move_leader: MoveLeader,
        plan_moves: Callable[[], None],
    ) -> None:
        """`plan_moves` wakes the controller, whose plans depend on the mismatches (replica_plans.py)."""
        self._plan_moves = plan_moves
        self._metadata = metadata
        self._catalogue = metadata.catalogue
        self._peers = peers
        self._groups = groups
        self._clock = peers.environment.clock
        self._tasks = peers.environment.tasks
        self._hashes = ReplicaHashes(peers, groups, move_leader)
        self._is_running = False
        self._changed = trio.Event()
        self._sweep: Sweep | None = None  # the running comparison of all groups
        peers.serve(CHANNEL, self._serve)

    # Requests

    async def progress(self, request: int, keep: Mapping[str, int]) -> ComparisonProgress:
        """Return the progress of a requested comparison. With `request` 0, first ask for a new one.

        `keep` maps the names of partitions with a mismatch to the nodes whose replicas the others must follow.
        """
        leader = self._metadata.leader
        if leader in (0, self._groups.node_id):
            return await self._progress_here(request, keep)
        _, payload = await self._peers.call(leader, CHANNEL, AskProgress(request, dict(keep)).to_head()).wait()
        return msgpack.decode(payload, type=ComparisonProgress)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        asked = parse(head, AskProgress)
        if asked is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        progress = spawn(self._tasks, "comparison/progress", self._progress_here(asked.request, asked.keep))
        return progress.map(lambda result: ([], [msgpack.encode(result)]))

    async def _progress_here(self, request: int, keep: Mapping[str, int]) -> ComparisonProgress:
        if not self._metadata.replica.ready:
            raise Unavailable("the catalogue has no leader, which compares the replicas; try again")
        if not request:
            for choice in self._choices(keep):
                await self._metadata.submit(choice)
                self._plan_moves()
            await self._metadata.submit(RequestComparison(self._clock.wall_ms()))
            request = self._catalogue.comparisons.requests
            self.reconcile()
        sweep = self._sweep
        return ComparisonProgress(
            request,
            finished=self._catalogue.comparisons.has_served(request),
            done=sweep.done if sweep is not None else 0,
            total=sweep.total if sweep is not None else 0,
            status=describe_comparisons(self._catalogue, self._clock.wall_ms()),
        )

    def _choices(self, keep: Mapping[str, int]) -> list[KeepReplica]:
        """Check all of an administrator's choices before any is recorded. Raises PlaitError."""
        groups = {
            partition_name(self._catalogue, group): group for group in self._catalogue.comparisons.mismatches
        }
        for name, node in keep.items():
            if name not in groups:
                known = ", ".join(list(groups)[:LISTED_MAX]) or "none"
                raise NotFound(
                    f"{name!r:.300} is not a partition whose replicas differ; nothing was changed. "
                    f"Those are: {known}"
                )
            self._check_choice(name, groups[name], node)
        return [KeepReplica(groups[name], node, self._clock.wall_ms()) for name, node in keep.items()]

    def _check_choice(self, name: str, group: int, node: object) -> None:
        if type(node) is not int:
            raise BadRequest(f"{name!r} must be mapped to a node id, got {node!r:.40}; nothing was changed")
        assignment = self._catalogue.assignment(group)
        assert assignment is not None, "deleting a group ends its mismatch"
        # Every shard has a replica of the catalogue, but only a host's first one can vote and lead.
        hosts = self._catalogue.hosts_by_node()
        choices = sorted(each for each in assignment.nodes if group != METADATA_GROUP or hosts[each] == each)
        if node not in choices:
            raise BadRequest(
                f"node {node} has no replica of {name!r} that can lead; nothing was changed: "
                f"choose among {choices}"
            )
        for needed in sorted({node, *assignment.voters.values()}):
            if not self._peers.is_up(needed):
                raise InUse(
                    f"node {needed} has a replica of {name!r} and is down; nothing was changed: start it first"
                )

    # The schedule

    def reconcile(self) -> None:
        """Look at the schedule again, after a change of the leader, the nodes, the settings or the level."""
        self._changed.set()
        if not self._is_running and self._wait_ms() is not None:
            self._is_running = True
            self._tasks.spawn("comparison", self._run)

    def _wait_ms(self) -> int | None:
        """Return the time until this node has something to compare, or None if it has nothing planned."""
        if not self._metadata.replica.ready or self._catalogue.features < FLOOR:  # the schedule begins there
            return None
        wait_ms = self._until_all_ms()
        if self._catalogue.comparisons.mismatches:
            return RECHECK_MS if wait_ms is None else min(wait_ms, RECHECK_MS)
        return wait_ms

    def _until_all_ms(self) -> int | None:
        """Return the time until all groups are to be compared. A single node compares only on request."""
        has_replicas = len(self._catalogue.hosts_by_node()) > 1
        interval_s = self._catalogue.settings.compare_interval_s if has_replicas else None
        return self._catalogue.comparisons.wait_ms(self._clock.wall_ms(), interval_s)

    async def _run(self) -> None:
        while (wait_ms := self._wait_ms()) is not None:
            self._changed = trio.Event()
            with trio.move_on_after(min(wait_ms, WAIT_MS_MAX) / 1_000):
                await self._changed.wait()
            try:
                await self._compare_what_is_due()
            except PlaitError as error:
                _logger.info("comparison of replicas interrupted", why=error.message)
                await self._clock.sleep_ms(FAILURE_PAUSE_MS)
        self._is_running = False

    async def _compare_what_is_due(self) -> None:
        if not self._metadata.replica.ready:
            return
        mismatched = list(self._catalogue.comparisons.mismatches)
        if self._until_all_ms() == 0:
            await self._compare_all()
        elif mismatched:
            await self._new_sweep(mismatched).run_round(mismatched)
        if any(group not in self._catalogue.comparisons.mismatches for group in mismatched):
            self._plan_moves()

    async def _compare_all(self) -> None:
        request = self._catalogue.comparisons.requests
        sweep = self._new_sweep(group for group, _ in self._catalogue.assignments.items())
        self._sweep = sweep
        try:
            await sweep.run()
            result = sweep.result(request)
            await self._metadata.submit(result)
        finally:
            self._sweep = None
        _logger.info("replicas compared", equal=result.equal, different=result.different, unknown=result.unknown)

    def _new_sweep(self, groups: Iterable[int]) -> Sweep:
        return Sweep(self._metadata, self._peers, self._groups, self._hashes, groups)
