"""Frees space on a follower that has fallen behind because its disk is full.

Such a follower cannot store the entries before a purge or a trim, so it never applies that command. It therefore
asks its leaders which messages they still need, and lets storage delete the others. Then it can catch up.

Rule: the answer describes a state that was applied, and so committed. The follower uses it only while its own
state is older, and will apply the same removals before it can lead.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

import cbor2

from cluster.admission.limits import NodePressure
from plait.wire.errors import BadRequest, NotLeader, PlaitError
from replication.group.driver import Group
from replication.group.space_guard import SpaceGuard
from replication.machine.interface import Range
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.environment import Environment
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved
from replication.storage.store import Store

CHANNEL = "live-offsets"
ASK_INTERVAL_MS = 1_000
RESPONSE_TIMEOUT_MS = 2_000
RANGES_MAX = 20_000
"""Most ranges in a response. The last one then includes the gaps between all further ones."""


class AskLiveOffsets(Message):
    """The response is LiveOffsets. Version 0.5 refuses it."""

    group: int


class LiveOffsets(Message):
    """The payload lists, in CBOR, the ranges of offsets that the leader's state needs."""

    applied_index: int


class FullFollower:
    def __init__(
        self,
        environment: Environment,
        peers: Peers,
        store: Store,
        guard: SpaceGuard,
        groups: Mapping[int, Group],
        pressure: NodePressure,
    ) -> None:
        self._environment = environment
        self._peers = peers
        self._store = store
        self._guard = guard
        self._groups = groups
        self._is_asking = False
        guard.has_space = lambda node: pressure.peer_disk_pressure.get(node) != "critical"
        peers.serve(CHANNEL, self._serve)

    def update(self) -> None:
        """Tell the Raft groups how full the disk is, and help those that are behind. Called periodically."""
        guard = self._guard
        guard.is_full = self._store.is_full
        guard.is_nearly_full = guard.is_full or self._store.is_nearly_full
        if guard.behind and not self._is_asking:
            self._is_asking = True
            self._environment.tasks.spawn("full follower", self._ask_leaders)

    async def _ask_leaders(self) -> None:
        behind = self._guard.behind
        self._guard.behind = {}
        for number in behind:
            group = self._groups.get(number)
            if group is not None and group.leader_node:
                with suppress(PlaitError):  # the group is listed again when it refuses the next append
                    await self._ask_leader(group)
        await self._environment.clock.sleep_ms(ASK_INTERVAL_MS)
        self._is_asking = False

    async def _ask_leader(self, group: Group) -> None:
        request = AskLiveOffsets(group.group).to_head()
        asked = self._peers.call(group.leader_node, CHANNEL, request, timeout_ms=RESPONSE_TIMEOUT_MS)
        head, payload = await asked.wait()
        live = [(first, last) for first, last in cbor2.loads(payload)]
        group.release_as_of(LiveOffsets.from_head(head).applied_index, live)

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = parse(head, AskLiveOffsets)
        if request is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        group = self._groups.get(request.group)
        if group is None or not group.ready or group.needs_snapshot:
            raise NotLeader(f"this node does not lead group {request.group}; nothing was read; try again")
        ranges = cbor2.dumps(shortened(group.live_entries()))
        return resolved(LiveOffsets(group.applied_index).to_response(ranges))


def shortened(live: Sequence[Range]) -> list[Range]:
    """Return at most RANGES_MAX ranges, which cover all offsets in `live`."""
    ranges = list(islice(live, RANGES_MAX))
    if len(live) > RANGES_MAX:
        first, _ = ranges[-1]
        _, last = live[len(live) - 1]
        ranges[-1] = first, last
    return ranges
