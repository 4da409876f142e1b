"""Hashes this node's replicas, collects the hashes of the groups that it leads, and gives up a diverged state.

A leader names the last index of its log. A follower cannot apply a later entry before the leader has sent and
committed one, so the request normally arrives in time. Nothing is written, and an idle group is not woken.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Sequence
from hashlib import sha256
from typing import Any

import structlog
import trio
from msgspec import Struct, msgpack

from cluster.placement.reasons import LeaderReason
from node.comparison.verdict import GroupHashes, ReplicaHash
from node.raft_groups.leader_moves import MoveLeader
from node.raft_groups.registry import GroupRegistry
from plait.version import __version__
from plait.wire.errors import BadRequest, PlaitError, Unavailable
from replication.group.driver import Group
from replication.machine.interface import Role, Steps, failure_reason
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.pacing import DutyCycle
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, spawn

_logger = structlog.get_logger("plait.node")

CHANNEL = "replica-hashes"
"""Peer channel."""
REACH_INDEX_MS = 2_000
"""How long a replica may take to apply the entries up to the compared index."""
HASH_TIMEOUT_MS = 300_000
"""How long a node may take to hash one batch of replicas."""
TELL_TIMEOUT_MS = 30_000
HASH_CHUNK_BYTES = 256 << 10
WORK_PERCENT = 20
"""Percentage of time for hashing while there is a disk budget. It reads no file, but it keeps writes waiting."""


class CompareGroups(Message):
    """Asks the leader of some Raft groups for their hashes. The response's payload is a list of GroupHashes."""

    TAG = "compare"
    groups: list[int]


class HashReplicas(Message):
    """The payload is a list of HashTarget. The response's payload has a ReplicaHash for each."""

    TAG = "hash"


class RebuildReplica(Message):
    """Tells a replica that it has diverged. If it leads, it first hands over to the replica `successor`."""

    TAG = "rebuild"
    group: int
    replica: int
    term: int
    """The term of the comparison. In a later term, the leader that would send the snapshot may differ too."""
    successor: int


class KeepCopy(Message):
    """Tells a replica to keep its present data for inspection, and to go on serving."""

    TAG = "copy"
    group: int
    replica: int


class HashTarget(Struct, frozen=True, array_like=True):
    group: int
    replica: int
    index: int


class ReplicaHashes:
    def __init__(self, peers: Peers, groups: GroupRegistry, move_leader: MoveLeader) -> None:
        self._move_leader = move_leader
        self._peers = peers
        self._groups = groups
        self._node_id = groups.node_id
        self._clock = peers.environment.clock
        self._tasks = peers.environment.tasks
        peers.serve(CHANNEL, self._serve)

    async def compare(self, node: int, groups: list[int]) -> list[GroupHashes]:
        """Ask `node` for the hashes of `groups`. It gives only a hint for those that it does not lead."""
        timeout_ms = HASH_TIMEOUT_MS + REACH_INDEX_MS
        payload = await self._call(node, CompareGroups(groups), b"", timeout_ms).wait()
        return msgpack.decode(payload, type=list[GroupHashes])

    async def tell(self, node: int, request: RebuildReplica | KeepCopy) -> None:
        """Raises PlaitError unless the replica on `node` has done as told."""
        await self._call(node, request, b"", TELL_TIMEOUT_MS).wait()

    def _call(self, node: int, request: Message, payload: bytes, timeout_ms: int) -> Promise[bytes]:
        if node == self._node_id:
            return self._handle(request, payload)
        called = self._peers.call(node, CHANNEL, request.to_head(), [payload], timeout_ms)
        return called.map(lambda response: bytes(response[1]))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = parse(head, CompareGroups, HashReplicas, RebuildReplica, KeepCopy)
        if request is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        return self._handle(request, bytes(payload)).map(lambda response: ([], [response]))

    def _handle(self, request: Message, payload: bytes) -> Promise[bytes]:
        if isinstance(request, CompareGroups):
            return spawn(self._tasks, "comparison/collect", self._collect(request.groups))
        if isinstance(request, RebuildReplica):
            return spawn(self._tasks, "comparison/rebuild", self._give_up_state(request))
        if isinstance(request, KeepCopy):
            return spawn(self._tasks, "comparison/copy", self._keep_copy(request))
        targets = msgpack.decode(payload, type=list[HashTarget])
        # Ask for every state now, because a busy replica is about to pass its index.
        states = [self._state_of(target) for target in targets]
        return spawn(self._tasks, "comparison/hash", self._hash_all(targets, states))

    # On a group's leader

    async def _collect(self, group_ids: Sequence[int]) -> bytes:
        results: dict[int, GroupHashes] = {}
        targets: dict[int, list[HashTarget]] = defaultdict(list)  # by node
        for group_id in group_ids:
            group = self._groups.opened.get(group_id)
            if group is None or not group.ready:
                results[group_id] = GroupHashes(leader=group.leader_node if group is not None else 0)
                continue
            voter_sets = [list(voters) for voters in group.membership.voter_sets()]
            hashes = GroupHashes(self._node_id, group.term, group.last_index, voter_sets, replicas=[])
            results[group_id] = hashes
            behind = {follower.replica for follower in group.followers() if not follower.caught_up}
            for replica, node in group.membership.members().items():
                if not self._peers.is_up(node):
                    hashes.replicas.append(ReplicaHash(replica, node, problem="it is unreachable"))
                elif replica in behind:
                    problem = "its replica is catching up or being rebuilt"
                    hashes.replicas.append(ReplicaHash(replica, node, problem=problem))
                else:
                    targets[node].append(HashTarget(group_id, replica, hashes.index))
        calls = {
            node: self._call(node, HashReplicas(), msgpack.encode(wanted), HASH_TIMEOUT_MS)
            for node, wanted in targets.items()
        }
        for node, call in calls.items():
            for target, answer in zip(targets[node], await _answers(node, targets[node], call), strict=True):
                results[target.group].replicas.append(answer)
        return msgpack.encode([results[group_id] for group_id in group_ids])

    # On each replica's node

    def _replica(self, group_id: int, replica: int) -> Group | None:
        group = self._groups.opened.get(group_id)
        return group if group is not None and group.replica == replica else None

    def _state_of(self, target: HashTarget) -> Promise[bytes | Steps[bytes]] | None:
        group = self._replica(target.group, target.replica)
        return group.state_at(target.index) if group is not None else None

    async def _hash_all(
        self, targets: Sequence[HashTarget], states: Sequence[Promise[bytes | Steps[bytes]] | None]
    ) -> bytes:
        with trio.move_on_after(REACH_INDEX_MS / 1_000):
            for state in states:
                if state is not None:
                    await _until_done(state)
        throttle = self._groups.throttle
        duty_cycle = DutyCycle(self._clock, lambda: 100 if throttle.delay_ms() is None else WORK_PERCENT)
        hashes = []
        for target, state in zip(targets, states, strict=True):
            digest = b""
            problem = ""
            try:
                digest = await duty_cycle.finish(_hash(_reached(state)))
            except PlaitError as error:
                problem = error.message
            except Exception as error:  # a bug in one group must not keep the others from being compared
                _logger.error("state cannot be hashed", group=target.group, exc_info=error)
                problem = f"its state cannot be hashed: {failure_reason(error)}"
            hashes.append(ReplicaHash(target.replica, self._node_id, __version__, digest, problem))
        return msgpack.encode(hashes)

    async def _keep_copy(self, request: KeepCopy) -> bytes:
        group = self._replica(request.group, request.replica)
        if group is None:
            raise Unavailable("the replica is not open; nothing was done")
        await group.keep_copy(group.applied_index)
        return b""

    async def _give_up_state(self, request: RebuildReplica) -> bytes:
        group = self._replica(request.group, request.replica)
        if group is None or group.term != request.term:
            raise Unavailable("the group has changed since it was compared; nothing was done")
        if group.role is Role.LEADER:
            await self._move_leader(group, request.successor, LeaderReason.MISMATCH).wait()
        if group.role is not Role.FOLLOWER or group.stopped or len(group.membership.members()) < 2:
            raise Unavailable("no other replica has taken over; nothing was done")
        group.mark_diverged()
        return b""


async def _answers(node: int, targets: Sequence[HashTarget], call: Promise[bytes]) -> list[ReplicaHash]:
    try:
        return msgpack.decode(await call.wait(), type=list[ReplicaHash])
    except PlaitError:
        return [ReplicaHash(target.replica, node, problem="it did not answer") for target in targets]


async def _until_done(state: Promise[bytes | Steps[bytes]]) -> None:
    if not state.done:
        is_done = trio.Event()
        state.then(lambda _: is_done.set())
        await is_done.wait()


def _reached(state: Promise[bytes | Steps[bytes]] | None) -> bytes | Steps[bytes]:
    """Return a replica's state at the compared index. Raises PlaitError, which says why there is none."""
    if state is None:
        raise Unavailable("its replica is not open")
    if not state.done:
        raise Unavailable("its replica has not reached the compared index")
    return state.result()


def _hash(state: bytes | Steps[bytes]) -> Steps[bytes]:
    encoded = (yield from state) if isinstance(state, Generator) else state
    view = memoryview(encoded)
    digest = sha256()
    for start in range(0, len(view), HASH_CHUNK_BYTES):
        digest.update(view[start : start + HASH_CHUNK_BYTES])
        yield
    return digest.digest()
