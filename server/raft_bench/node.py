"""A Raft benchmark node: the broker's storage, peer links and Raft groups with a trivial state machine."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

import msgspec
import trio

from plait.tools.bench.raft.plan import RAFT_WORKLOAD, NodeConfig, Request, Response
from plait.wire.errors import NotLeader, Overloaded
from replication.group.driver import Group
from replication.machine.interface import Entry, Proposal, Range, RestoreCallback, Role, RoleChange
from replication.peers.peers import Peers
from replication.peers.protocol import Identity
from replication.raft.membership import Membership
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.environment import Environment
from replication.runtime.real import real_environment
from replication.snapshots.receiver import SnapshotTransfers
from replication.storage.log import GroupLog
from replication.storage.store import Store
from server.garbage_collection import collect_large_heap

CLUSTER = "bench"
KIND = 1
"""The type of every proposed entry. The state machine ignores an entry's type, base offset and record count."""
DIFFERENT_BATCHES = 16
"""Number of random batches that the throughput benchmark builds in advance and reuses."""
OPENS_PER_YIELD = 8
"""Groups opened between yields to the event loop."""
READ_BYTES = 64 * 1024
STDIN_FD = 0
STDOUT_FD = 1


class CountingMachine:
    """A state machine that counts applied entries and their bytes."""

    def __init__(self, role_counts: RoleCounts) -> None:
        self.count = 0
        self.bytes = 0
        self.ready = False
        """Whether this replica is the leader and can accept proposals."""
        self._role_counts = role_counts
        self._changed: trio.Event | None = None

    def apply(self, entries: Iterable[Entry]) -> None:
        sizes = [len(entry.payload) for entry in entries]
        self.count += len(sizes)
        self.bytes += sum(sizes)
        self._notify()

    def snapshot(self) -> bytes:
        return b"%d %d" % (self.count, self.bytes)

    def restore(self, state: bytes) -> RestoreCallback:
        return partial(self._restore, state)

    def _restore(self, state: bytes) -> None:
        self.count, self.bytes = map(int, state.split())
        self._notify()

    def live_entries(self) -> Sequence[Range]:
        return ()

    def role_changed(self, change: RoleChange) -> None:
        if change.ready and not self.ready:
            self._role_counts.leading += 1
        elif self.ready and not change.ready:
            self._role_counts.leading -= 1
        if change.role is Role.FENCED:
            self._role_counts.fenced += 1
        self.ready = change.ready
        self._notify()

    async def wait_changed(self) -> None:
        """Wait until the state or the replica's role changes."""
        if self._changed is None:
            self._changed = trio.Event()
        await self._changed.wait()

    def _notify(self) -> None:
        if self._changed is not None:
            self._changed.set()
            self._changed = None


class RoleCounts:
    def __init__(self) -> None:
        self.leading = 0
        """Groups in which this node is the leader and ready to serve."""
        self.fenced = 0
        """How many replicas have been taken out of service."""


class RequestHandlers:
    """Handlers for the parent process's requests, looked up by method name."""

    def __init__(
        self, node: int, environment: Environment, store: Store, scheduler: ActorScheduler, peers: Peers
    ) -> None:
        self._node = node
        self._transfers = SnapshotTransfers(environment, peers, self._log_of)
        self._environment = environment
        self._store = store
        self._scheduler = scheduler
        self._peers = peers
        self._groups: dict[int, Group] = {}
        self._machines: dict[int, CountingMachine] = {}
        self._role_counts = RoleCounts()
        self._wait_scope = trio.CancelScope()

    def _log_of(self, group: int) -> GroupLog | None:
        return self._store.log(group) if group in self._groups else None

    async def connect(self, ports: dict[str, int]) -> None:
        """Connect to the given peers and wait until all links are up."""
        for node, port in ports.items():
            self._peers.connect_to(int(node), "127.0.0.1", port)
        while not all(self._peers.is_up(int(node)) for node in ports):  # noqa: ASYNC110 - no event for this
            await trio.sleep(0.005)

    async def open(self, first: int, count: int, nodes: list[int]) -> float:
        """Create or reopen groups, spreading leaders across `nodes`. Return the elapsed seconds."""
        started = time.perf_counter()
        members = Membership({node: node for node in nodes})  # each replica takes the id of its node
        stored_groups = set(self._store.groups())
        for group in range(first, first + count):
            preferred = nodes[group % len(nodes)]
            await self._open(group, is_stored=group in stored_groups, members=members, preferred=preferred)
            if group % OPENS_PER_YIELD == 0:
                await trio.lowlevel.checkpoint()
        return time.perf_counter() - started

    async def _open(self, number: int, is_stored: bool, members: Membership, preferred: int) -> None:
        log = self._store.log(number) if is_stored else self._store.create(number)
        machine = self._machines[number] = CountingMachine(self._role_counts)
        environment = self._environment
        group = self._groups[number] = Group(
            self._scheduler,
            number,
            self._node,
            log,
            machine,
            environment.tasks,
            environment.random,
            self._peers,
            self._transfers,
        )
        self._peers.add(group)
        # The preferred node starts the election, so that it becomes the leader.
        await group.open(members, eager=preferred == self._node)

    async def role_counts(self) -> dict[str, int]:
        """Return how many Raft groups this node leads, and how many of its replicas are out of service."""
        return {"leading": self._role_counts.leading, "fenced": self._role_counts.fenced}

    async def status(self, group: int) -> dict[str, Any]:
        driver = self._groups[group]
        machine = self._machines[group]
        return {
            "ready": driver.ready,
            "applied": driver.applied_index,
            "count": machine.count,
            "bytes": machine.bytes,
        }

    async def quiesced_count(self) -> int:
        return sum(group.quiesced for group in self._groups.values())

    async def cpu(self) -> float:
        """Return the CPU seconds used by this process."""
        return time.process_time()

    async def batched(self, group: int, batches: int, in_flight: int) -> dict[str, float]:
        """Propose batches, keeping `in_flight` of them outstanding, until all are applied."""
        prepared_batches = [_batch() for _ in range(DIFFERENT_BATCHES)]
        driver = self._groups[group]
        machine = self._machines[group]
        entries_per_batch = len(prepared_batches[0])
        count_before = machine.count
        proposed = 0
        started = time.perf_counter()
        done = 0
        while done < batches:
            while proposed < min(done + in_flight, batches):
                driver.propose(prepared_batches[proposed % DIFFERENT_BATCHES], driver.term)
                proposed += 1
            await machine.wait_changed()
            done = (machine.count - count_before) // entries_per_batch
        return {"entries": batches * entries_per_batch, "seconds": time.perf_counter() - started}

    async def single(self, group: int, count: int) -> list[float]:
        """Propose entries one at a time and return the latency of each in seconds."""
        driver = self._groups[group]
        machine = self._machines[group]
        proposal = [Proposal(KIND, base_offset=0, record_count=0, payload=bytes(RAFT_WORKLOAD.entry_bytes))]
        times = []
        for _ in range(count):
            wanted = machine.count + 1
            started = time.perf_counter()
            driver.propose(proposal, driver.term)
            while machine.count < wanted:
                await machine.wait_changed()
            times.append(time.perf_counter() - started)
        return times

    async def trickle(self, group: int) -> None:
        """Propose one entry every few milliseconds while this node is the leader."""
        driver = self._groups[group]
        proposal = [Proposal(KIND, base_offset=0, record_count=0, payload=bytes(RAFT_WORKLOAD.entry_bytes))]
        while driver.ready:
            driver.propose(proposal, driver.term)
            await trio.sleep(RAFT_WORKLOAD.trickle_ms / 1_000)

    async def cancel_wait(self) -> None:
        """Cancel a pending `wait_commit` request."""
        self._wait_scope.cancel()

    async def wait_commit(self, group: int) -> int:
        """Wait until this node leads and commits a proposal. Return time.monotonic_ns(), or 0 if cancelled."""
        with trio.CancelScope() as self._wait_scope:
            return await self._wait_commit(group)
        return 0

    async def _wait_commit(self, group: int) -> int:
        driver = self._groups[group]
        machine = self._machines[group]
        proposal = [Proposal(KIND, base_offset=0, record_count=0, payload=bytes(RAFT_WORKLOAD.entry_bytes))]
        while True:
            while not driver.ready:
                await machine.wait_changed()
            term = driver.term
            try:
                index = driver.propose(proposal, term)
            except (NotLeader, Overloaded):
                await machine.wait_changed()
                continue
            while driver.ready and driver.term == term:  # if leadership ends first, propose again
                if driver.applied_index >= index:
                    return time.monotonic_ns()
                await machine.wait_changed()

    async def caught_up(self, group: int, applied: int) -> None:
        """Wait until the local replica has applied the given index."""
        while self._groups[group].applied_index < applied:
            await self._machines[group].wait_changed()


def _batch() -> list[Proposal]:
    """Build a batch of proposals as views of one buffer, like a batch from a client."""
    size_bytes = RAFT_WORKLOAD.entry_bytes
    entry_count = RAFT_WORKLOAD.batch_bytes // size_bytes
    data = memoryview(os.urandom(entry_count * size_bytes))
    return [
        Proposal(KIND, base_offset=0, record_count=0, payload=data[at : at + size_bytes])
        for at in range(0, len(data), size_bytes)
    ]


async def serve(config: NodeConfig) -> None:
    """Serve requests until stdin closes. The first response, with ID 0, carries the listen port."""
    async with trio.open_nursery() as nursery:
        environment = real_environment(config.folder, nursery, dedicated=True)
        store = await Store.open(environment)
        nursery.start_soon(store.run)
        scheduler = ActorScheduler(environment.clock, _failed, environment.turn)
        nursery.start_soon(scheduler.run)
        identity = Identity(CLUSTER, config.node, store.incarnation)
        peers = Peers(environment, scheduler, identity)
        _, port = await peers.listen("127.0.0.1", config.port)
        handlers = RequestHandlers(config.node, environment, store, scheduler, peers)
        nursery.start_soon(collect_large_heap, trio.sleep, peers.announce_busy)
        _respond(Response(id=0, value=port))
        async with trio.open_nursery() as requests:
            async for line in _lines(trio.lowlevel.FdStream(os.dup(STDIN_FD))):
                requests.start_soon(_handle, handlers, msgspec.json.decode(line, type=Request))
            requests.cancel_scope.cancel()
        await peers.close()
        await store.close()
        nursery.cancel_scope.cancel()


async def _lines(stream: trio.abc.ReceiveStream) -> Any:
    rest = b""
    while data := await stream.receive_some(READ_BYTES):
        *lines, rest = (rest + data).split(b"\n")
        for line in lines:
            yield line


async def _handle(handlers: RequestHandlers, request: Request) -> None:
    try:
        _respond(Response(request.id, await getattr(handlers, request.method)(**request.args)))
    except Exception as error:  # reported to the parent, which ends the benchmark
        _respond(Response(request.id, error=repr(error)))


def _respond(response: Response) -> None:
    os.write(STDOUT_FD, msgspec.json.encode(response) + b"\n")


def _failed(actor: Actor, error: Exception) -> None:
    raise SystemExit(f"{actor.name} failed: {error!r}")
