"""Starts a node safely on a copy of a data directory that was in use when it was copied.

Such a copy may lack votes and entries that the original acknowledged later. If it then helped to elect a replica
that lacks them too, they would be lost. So the node first asks every other member how far its logs go. Each answer
raises a Raft group's `Floor`, below which the local replica neither votes nor campaigns.

While a node runs, its identity holds a stamp of the lock file. A clean stop removes it. A start that finds a stamp
of another file is on a copy, and keeps that stamp until its logs have reached their floors.

Rule: this check refuses no start, so a false alarm only makes the start wait until all members answer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

import cbor2
import structlog
from msgspec.structs import replace

from node.metadata.identity import IdentityFile, NodeIdentity
from node.raft_groups.registry import split_log_id
from plait.wire.errors import BadRequest, PlaitError
from replication.group.driver import Group
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.raft.log import NO_FLOOR, Floor
from replication.runtime.environment import NS_PER_MS, Clock, FileStamp
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved
from replication.storage.store import Store

_logger = structlog.get_logger("plait.node")

CHANNEL = "log-ends"
RESPONSE_TIMEOUT_MS = 5_000
RETRY_MS = 200
WARN_INTERVAL_MS = 5_000
CHECK_INTERVAL_MS = 500
"""Interval between checks of whether the logs have reached their floors."""
FIX = "start them, remove them from the cluster, or run `plait recover` if they are lost with its majority"


class AskLogEnds(Message):
    """The response is LogEnds. Version 0.5 refuses it."""

    awaited: list[int]
    """The members that have yet to answer."""


class LogEnds(Message):
    """The payload lists, in CBOR, the Raft group, term, last entry's term and last index of each log."""

    members: list[int]
    removed: list[int]
    """Those of the awaited nodes that have left the cluster."""


def is_live_copy(identity: NodeIdentity, lock: FileStamp) -> bool:
    """Return whether the directory is a copy of one whose node was running or had been killed.

    Some file systems renumber their files at each mount, and a change of owner sets a file's change time. Neither
    alone counts. Nor does the device number, which a reboot or a container's restart can change.
    """
    stored = identity.running_on
    if stored is None or stored.changed_ns == lock.changed_ns:
        return False
    knows_births = stored.born_ns != 0 and lock.born_ns != 0
    return stored.inode != lock.inode or (knows_births and stored.born_ns != lock.born_ns)


class LiveCopyCheck:
    """Asks the other members on behalf of a copy, and answers when one of them is a copy."""

    def __init__(self, clock: Clock, peers: Peers, store: Store) -> None:
        self._clock = clock
        self._peers = peers
        self._store = store
        self.was_removed: Callable[[int], bool] = lambda node: False
        """Returns whether a node has left the cluster, once the catalogue is open."""
        self.waits_for = ""
        """What this node's start waits for, if anything."""
        self.floors: dict[int, Floor] = {}
        """The floor of each Raft group. Empty unless this node is on a copy."""
        peers.serve(CHANNEL, self._serve)

    async def collect_floors(self, siblings: Collection[int]) -> None:
        """Wait until every other member has said how far its logs go. The host's `siblings` were copied too."""
        settled = {self._peers.identity.node_id, *siblings}
        members: set[int] = set()
        next_warning_ns = self._clock.monotonic_ns() + WARN_INTERVAL_MS * NS_PER_MS
        while awaited := sorted({*members, *self._peers.nodes_known()} - settled):
            self.waits_for = (
                f"this data directory is a copy of a running or killed node's, and waits for the nodes {awaited}, "
                f"which may have confirmed messages that it lacks; {FIX}"
            )
            if self._clock.monotonic_ns() >= next_warning_ns:
                next_warning_ns += WARN_INTERVAL_MS * NS_PER_MS
                _logger.warning("waiting for all nodes, because this one is on a copy", missing=awaited, fix=FIX)
            await self._clock.sleep_ms(RETRY_MS)
            for node, ends in (await self._ask(awaited)).items():
                members.update(ends.members)
                settled.update([node, *ends.removed])
        self.waits_for = ""

    async def _ask(self, nodes: list[int]) -> dict[int, LogEnds]:
        """Raise the floors by the answers of those nodes that give one."""
        request = AskLogEnds(nodes).to_head()
        pending = {
            node: self._peers.call(node, CHANNEL, request, timeout_ms=RESPONSE_TIMEOUT_MS)
            for node in nodes
            if self._peers.is_up(node)
        }
        answers = {}
        for node, promise in pending.items():
            try:
                head, payload = await promise.wait()
            except PlaitError:
                continue
            answers[node] = LogEnds.from_head(head)
            for group, term, last_term, last_index in cbor2.loads(payload):
                self.floors[group] = self.floors.get(group, NO_FLOOR).raised(Floor(term, (last_term, last_index)))
        return answers

    async def finish(self, groups: Mapping[int, Group], identity: IdentityFile, lock: FileStamp) -> None:
        """Wait until the logs have reached their floors, and then make this directory the original."""
        await self._clock.sleep_ms(CHECK_INTERVAL_MS)
        while not all(group.has_reached_floor for group in groups.values()):
            await self._clock.sleep_ms(CHECK_INTERVAL_MS)
        try:
            await identity.update(lambda known: replace(known, running_on=known.running_on and lock))
        except OSError as error:  # the next start asks the members again
            _logger.warning("the node's identity cannot be written", error=str(error))
        else:
            _logger.info("the copy has caught up with the cluster")

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = parse(head, AskLogEnds)
        if request is None:
            raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}")
        rows = []
        for log_id in self._store.groups():
            log = self._store.log(log_id)
            group, _ = split_log_id(log_id)
            rows.append([group, max(log.hard_state.term, log.last_term), log.last_term, log.last_index])
        removed = list(filter(self.was_removed, request.awaited))
        return resolved(LogEnds(self._peers.nodes_known(), removed).to_response(cbor2.dumps(rows)))
