"""Takes a consistent cut: the state of every Raft group at one moment (docs/decisions/0021-consistent-cuts.md).

This node asks the others to pause applying entries. When all have paused, no client can learn of anything new, and
that is the cut's moment. They then resume, and save each state before it changes.

The result lists a part for each partition: the node from which a backup can read the saved state.

The definitions are one more part. A transaction may be committed on its coordinator but not yet in all its
partitions, so the nodes are told of those, and save them as committed.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from typing import Any

import trio
from msgspec import msgpack

from cluster.catalogue.backup import is_exclusive, unavailable_partitions
from cluster.catalogue.machine import COORDINATOR_TOPIC, METADATA_GROUP
from cluster.catalogue.redis_keys import STRINGS_TOPIC
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import local_retention
from node.broker.backup.entries import check_majority
from node.broker.backup.local_cuts import LocalCuts, Paused, Report
from node.broker.service import BrokerContext, BrokerService
from node.raft_groups.transient_errors import is_transient
from plait.common.backoff import Backoff
from plait.wire import Buffer
from plait.wire.backup.operations import (
    CountRecords,
    Cut,
    Kind,
    Omitted,
    Part,
    ReadBatches,
    ReadState,
    TakeCut,
    cut_lost,
)
from plait.wire.backup.tiers import Span
from plait.wire.errors import BadRequest, InUse, PlaitError
from plait.wire.native.requests.backup import MARKER_PREFIX
from replication.peers.channels import ReceivedResponse, Response
from replication.runtime.environment import NS_PER_MS
from replication.runtime.pacing import paced
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, all_of, resolved

CHANNEL = "cut"
WAIT_MS = 50
WAIT_MS_MAX = 400
"""How long this node waits for the others to pause: WAIT_MS, doubled after each timeout up to WAIT_MS_MAX.

A paused node that hears nothing more resumes by itself after twice the wait.
"""
PING_MS = 1_000
RETRY_MS = 50
RETRY_MS_MAX = 1_000
ATTEMPTS_MS = 10_000
"""How long attempts continue while a group has no leader."""
READ_MS = 25_000
"""The timeout of every request to another node."""
TRY_MS = 20_000
"""The timeout of a node's test read from the archive."""
_KINDS: dict[str, Kind] = {COORDINATOR_TOPIC: "offsets", STRINGS_TOPIC: "strings"}
_decode_read = msgpack.Decoder(ReadState | ReadBatches | CountRecords).decode


# The requests on CHANNEL. A response has an empty head, and its result as a MessagePack payload.


class Ping(Message):
    TAG = "ping"


class PauseForCut(Message):
    """Stop applying entries, for at most `limit_ms`. The result is `Paused`."""

    TAG = "pause"
    cut: str
    limit_ms: int


class BeginCut(Message):
    """Save the states and resume. The payload lists the committed transactions. The result is a `Report`."""

    TAG = "begin"
    cut: str


class KeepCut(Message):
    """Keep a cut's saved states for longer, or release them."""

    TAG = "keep"
    cut: str
    keeps: bool


class TryArchive(Message):
    """Try to read the archive's `Span` in the payload. The result says why that failed, or is empty."""

    TAG = "try"


class ReadCut(Message):
    """Run the ReadState, ReadBatches or CountRecords in the payload."""

    TAG = "read"


class Cuts(BrokerService):
    def __init__(self, context: BrokerContext, local: LocalCuts) -> None:
        super().__init__(context)
        self._local = local
        self._store = context.objects
        self._numbers = count()
        context.peers.serve(CHANNEL, self._serve)

    async def take(self, request: TakeCut) -> Cut:
        """Take a cut, and retry for up to ATTEMPTS_MS while partitions are electing leaders.

        The caller decides whether the result's omitted partitions are acceptable.
        """
        check_majority(self._metadata)
        await self._replicas.open_idle()
        until_ns = self._clock.monotonic_ns() + ATTEMPTS_MS * NS_PER_MS
        waits_ms = Backoff(WAIT_MS, WAIT_MS_MAX)
        wait_ms = waits_ms.next()
        retry_ms = Backoff(RETRY_MS, RETRY_MS_MAX)
        while True:
            await self._metadata.read_barrier()
            self._check_restored()
            # Leave out the nodes that do not answer, so that a hung node does not keep the others paused.
            pings = self._ask(self._others_up(), Ping())
            others = list(await _answers(pings, PING_MS))
            cut_id = f"{self._metadata.node_id}.{self._metadata.incarnation}.{next(self._numbers)}"
            try:
                cut, answer_count = await self._attempt(cut_id, others, wait_ms, request.known_version)
            except PlaitError:
                self.keep(cut_id, keeps=False)
                raise
            # A retry helps only if an omitted partition can still elect a leader. `omitted.nodes` is empty for
            # such a partition. For one that has lost its majority, it lists the nodes that are down.
            is_final = all(omitted.nodes for omitted in cut.omitted)
            if is_final or self._clock.monotonic_ns() > until_ns:
                return cut
            self.keep(cut_id, keeps=False)
            await self._clock.sleep_ms(retry_ms.next())
            if answer_count < len(others):
                wait_ms = waits_ms.next()

    def keep(self, cut: str, keeps: bool) -> None:
        """Renew a cut's saved states on all nodes, or release them."""
        self._ask(self._others_up(), KeepCut(cut, keeps))
        self._local.keep(cut, keeps)

    async def read(self, request: ReadState | ReadBatches | CountRecords) -> Buffer:
        """Return the encoded result, from the node that has saved the part."""
        node = request.part.node
        try:
            if node == self._metadata.node_id:
                return msgpack.encode(await self._local.read(request))
            calls = self._ask([node], ReadCut(), request)
            _, payload = await calls[node].wait()
            return payload
        except PlaitError as error:
            if is_transient(error):
                raise cut_lost(f"node {node} could not be read ({error.message.partition(';')[0]})") from None
            raise

    async def find_unreadable(self, span: Span, on_all_nodes: bool) -> str:
        """Return why a node cannot read an archived range of records, or "" if all that were asked can."""
        calls = self._ask(self._others_up() if on_all_nodes else [], TryArchive(), span)
        causes = [await self._why_unreadable_here(span)]
        for call in calls.values():
            _, payload = await call.wait()
            causes.append(msgpack.decode(payload))
        return next((cause for cause in causes if cause), "")

    async def _why_unreadable_here(self, span: Span) -> str:
        """Return why this node cannot read the object that lists a span's contents, or "" if it can."""
        node = self._metadata.node_id
        if self._store is None:
            return f"node {node} has no --archive"
        try:
            with trio.fail_after(TRY_MS / 1_000):
                await self._store.read(span.cluster_id, [span.blob])
        except trio.TooSlowError:
            return f"on node {node}, {self._store.url} does not answer"
        except OSError as error:
            return f"on node {node}, {error}"
        return ""

    def _others_up(self) -> list[int]:
        return [node for node in self._peers.nodes_up() if node != self._metadata.node_id]

    def _new_cut(self, cut_id: str) -> Cut:
        """Describe the present moment. The parts other than the definitions are added later."""
        catalogue = self._catalogue
        return Cut(
            id=cut_id,
            cluster_id=catalogue.cluster_id,
            time_ms=self._clock.wall_ms(),
            pause_ms=0,
            checkpoints=catalogue.archives.checkpoints,
            parts=[Part("definitions", "", 0, METADATA_GROUP, self._metadata.node_id, catalogue.version)],
            omitted=[],
            archive_url=self._store.url if self._store else "",
            steady_ms=(self._clock.monotonic_ns() - self._replicas.clock_status.steady_since_ns) // NS_PER_MS,
            archives=catalogue.archives.known(),
        )

    def _check_restored(self) -> None:
        """Raise InUse if any restore into this cluster is incomplete."""
        # The markers are topics that exist only during a restore. The error names the first one, if there is any.
        for marker in self._catalogue.restore_markers:
            backup = marker.removeprefix(MARKER_PREFIX)
            raise InUse(f"the restore of backup {backup} into this cluster is incomplete; finish it first")

    async def _attempt(self, cut_id: str, others: list[int], wait_ms: int, known_version: int) -> tuple[Cut, int]:
        """Return a cut, and how many of the `others` took part in it."""
        catalogue = self._catalogue
        paused = await self._pause(cut_id, others, wait_ms)

        # This is the cut's moment, which lasts until the next `await`.
        self._check_restored()
        transactions = set(self._local.committed())
        for state in paused.values():
            transactions.update(state.committed)
        committed = sorted(transactions)
        self._local.begin(cut_id, committed, after_pause=False)  # only the other nodes have paused
        calls = self._ask(list(paused), BeginCut(cut_id), committed)
        # The nodes that are left out may have paused all the same, so let them resume.
        self._ask([node for node in others if node not in paused], KeepCut(cut_id, keeps=False))
        if catalogue.version != known_version:  # otherwise the caller already has these definitions
            self._local.add_definitions(cut_id)
        cut = self._new_cut(cut_id)
        topics = list(catalogue.topics())

        reports = {self._metadata.node_id: await self._local.report(cut_id, pause_ms=0)}
        for node, answer in (await _answers(calls, READ_MS)).items():
            reports[node] = msgpack.decode(answer, type=Report)
        cut.pause_ms = max(report.pause_ms for report in reports.values())
        await self._add_parts(cut, topics, reports)
        return cut, len(reports) - 1  # without this node's own report

    async def _pause(self, cut_id: str, others: list[int], wait_ms: int) -> dict[int, Paused]:
        """Pause other nodes, and return those that answered in time.

        The cut's definitions come from this node, and must not be older than any part. So a node whose catalogue
        is newer is left out, unless this node catches up quickly.
        """
        catalogue = self._catalogue
        answers = await _answers(self._ask(others, PauseForCut(cut_id, limit_ms=2 * wait_ms)), wait_ms)
        paused = {node: msgpack.decode(answer, type=Paused) for node, answer in answers.items()}
        newest_version = max((state.catalogue_version for state in paused.values()), default=0)
        if newest_version > catalogue.version:
            half_wait_s = wait_ms / 2 / 1_000
            with trio.move_on_after(half_wait_s), suppress(PlaitError):
                await self._metadata.wait_for_version(newest_version)
        return {node: state for node, state in paused.items() if state.catalogue_version <= catalogue.version}

    async def _add_parts(self, cut: Cut, topics: list[Topic], reports: dict[int, Report]) -> None:
        """Add each partition that has data to the cut's parts, or to `omitted` if it had no confirmed leader."""
        missing = []
        async for topic in paced(self._clock, topics):
            if is_exclusive(topic) or topic.is_loading:
                continue
            for number, group in enumerate(topic.groups):
                node = _leader_of(group, reports)
                if node:
                    version = reports[node].replicas[group].version
                    if version:  # 0 means that there is nothing to copy
                        kind = _KINDS.get(topic.name, "messages")
                        cut.parts.append(
                            Part(kind, topic.name, number, group, node, version, local_retention(topic.settings))
                        )
                elif not self._is_unused(group, reports):
                    missing.append((topic.name, number, group))
        unavailable = unavailable_partitions(
            self._catalogue, self._metadata.unreachable_nodes() if missing else []
        )
        down_nodes = {(name, number): nodes for name, number, nodes in unavailable}
        cut.omitted = [
            Omitted(name, number, down_nodes.get((name, number), []), group) for name, number, group in missing
        ]

    def _is_unused(self, group: int, reports: dict[int, Report]) -> bool:
        """Return whether a Raft group without a leader is certainly empty, so that the backup misses nothing.

        That holds if it still has the replicas that it was created with, a majority of them has reported, and
        none of those has stored a client's request.
        """
        assignment = self._catalogue.assignment(group)
        if assignment is None or assignment.is_moving or not all(map(assignment.is_initial, assignment.voters)):
            return False
        # None stands for a node that has reported, but has no data of this group.
        replicas = [reports[node].replicas.get(group) for node in assignment.voters.values() if node in reports]
        has_majority = 2 * len(replicas) > len(assignment.voters)
        return has_majority and not any(replica.is_used for replica in replicas if replica is not None)

    def _ask(
        self, nodes: list[int], request: Message, body: object = None
    ) -> dict[int, Promise[ReceivedResponse]]:
        payload = [msgpack.encode(body)]
        return {node: self._peers.call(node, CHANNEL, request.to_head(), payload, READ_MS) for node in nodes}

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        result: Promise[Any] = resolved(None)
        match parse(head, Ping, PauseForCut, BeginCut, KeepCut, TryArchive, ReadCut):
            case Ping():
                pass
            case PauseForCut(cut, limit_ms):
                result = resolved(self._local.pause(cut, min(limit_ms, 2 * WAIT_MS_MAX)))
            case BeginCut(cut):
                committed = msgpack.decode(payload, type=list[tuple[int, int]])
                pause_ms = self._local.begin(cut, committed, after_pause=True)
                result = self._spawn("cut/report", self._local.report(cut, pause_ms))
            case KeepCut(cut, keeps):
                self._local.keep(cut, keeps)
            case TryArchive():
                result = self._spawn("cut/try", self._why_unreadable_here(msgpack.decode(payload, type=Span)))
            case ReadCut():
                result = self._spawn("cut/read", self._local.read(_decode_read(payload)))
            case _:
                raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")
        return result.map(lambda value: ([], [msgpack.encode(value)]))


async def _answers(calls: dict[int, Promise[ReceivedResponse]], wait_ms: int) -> dict[int, memoryview]:
    """Return, by node, the payloads of the calls that succeed within `wait_ms`."""
    with trio.move_on_after(wait_ms / 1_000):
        await all_of(calls.values()).wait()
    payloads = {}
    for node, call in calls.items():
        if call.done and call.error is None:
            _, payload = call.result()
            payloads[node] = payload
    return payloads


def _leader_of(group: int, reports: dict[int, Report]) -> int:
    """Return the node that certainly led a Raft group at the cut, or 0.

    A leader is certain if a majority still had its term after the cut, because no later leader can then have
    committed anything. Unlike Raft's ReadIndex, this check wakes no idle group.
    """
    replicas = {node: report.replicas[group] for node, report in reports.items() if group in report.replicas}
    for node, replica in replicas.items():
        if not replica.voters:  # only a leader reports them
            continue
        agreeing = {other for other in replicas if replicas[other].term == replica.term}
        # During a membership change there are two sets of voters, and each needs a majority.
        if all(2 * len(agreeing.intersection(voters)) > len(voters) for voters in replica.voters):
            return node
    return 0
