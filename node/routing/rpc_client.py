"""RPC client that finds a Raft group's leader and retries across leader changes.

The first attempt goes to the local replica if it leads, otherwise to the cached leader. Only after a transient
error is a task spawned, which tries the hinted leader and each replica, with backoff, for up to SEARCH_MS.
A long poll that is sent again waits only for the rest of its time.

`error.unknown` says that a failed request may still have been carried out. Such a request is retried only if it
is idempotent.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from cluster.catalogue.machine import Catalogue
from cluster.model.features import FEATURES, LEVEL_11
from cluster.placement.leader_lookup import SEARCH_MS, LeaderSearch, Wait
from node.partition.reading.fetch import Fetched
from node.raft_groups.leader_cache import LeaderCache
from node.raft_groups.outages import Outages
from node.raft_groups.transient_errors import is_transient
from node.routing.bundles import BUNDLE_REQUESTS_MAX, Bundle
from node.routing.redis_fence import Fence, fenced_error
from node.routing.rpc_server import CHANNEL
from node.rpc.base import LocalReplicas, Rpc, no_replica_error, run_rpc
from node.rpc.partition import FetchRpc
from plait.wire.errors import (
    NotFound,
    NotLeader,
    PlaitError,
    cause_of,
)
from replication.peers.channels import ReceivedResponse
from replication.peers.peers import Peers
from replication.runtime.environment import NS_PER_MS, Clock, Tasks
from replication.runtime.pacing import enter_slice
from replication.runtime.promise import Promise, all_of, rejected, resolved, spawn

T = TypeVar("T")
RPC_TIMEOUT_MS = 5_000
"""Timeout of one RPC attempt, in addition to the request's long-poll time."""
Bundles = defaultdict[int, Bundle]
"""By node."""


class RetryingPromise(Promise[T]):
    """A promise that calls a retry function on its first transient error instead of failing."""

    __slots__ = ("_fallback", "_retry")

    def __init__(
        self,
        retry: Callable[[RetryingPromise[T], PlaitError], None],
        fallback: Callable[[RetryingPromise[T]], None] | None = None,
    ) -> None:
        """`retry` is called at most once, and must then complete the promise.

        `fallback`, if given, comes before it: it runs on the first PlaitError, transient or not, and makes another
        attempt. `retry` is then called only if that attempt fails too.
        """
        super().__init__()
        self._retry: Callable[[RetryingPromise[T], PlaitError], None] | None = retry
        self._fallback = fallback

    def reject(self, error: Exception) -> None:
        """Run the fallback or retry function if one applies, otherwise fail the promise."""
        fallback = self._fallback
        self._fallback = None
        is_awaited = not (self.done or self.abandoned)
        if fallback is not None and is_awaited and isinstance(error, PlaitError):
            fallback(self)
            return
        retry = self._retry
        self._retry = None
        if retry is not None and not self.done and is_transient(error):
            assert isinstance(error, PlaitError)
            retry(self, error)
        else:
            super().reject(error)


class RpcClient:
    """Sends RPCs to the leader of a Raft group, local or remote."""

    def __init__(
        self,
        leaders: LeaderCache,
        replicas: LocalReplicas,
        leads: Callable[[int], bool],
        catalogue: Catalogue,
        peers: Peers,
        tasks: Tasks,
        clock: Clock,
        require_level: Callable[[int], Awaitable[None]],
    ) -> None:
        """`require_level` is `Metadata.require_level`."""
        self._require_level = require_level
        self.leaders = leaders
        self._replicas = replicas
        self._leads = leads
        self._catalogue = catalogue
        self._peers = peers
        self._tasks = tasks
        self._clock = clock
        self.fence = Fence(clock, peers.paused_ns)
        self.stopped = False

    def stop(self) -> None:
        """Start no more leader searches, because the node is shutting down."""
        self.stopped = True

    def call(self, group: int, request: Rpc[T], bundles: Bundles | None = None) -> Promise[T]:
        """Send a request to the group's leader.

        The promise fails with the request's own error, with NotLeader or Unavailable if no leader is found in
        time, or with OutcomeUnknown if the response is lost.
        """
        level = self._catalogue.features
        # The leader may run an older release, which would log a command that it does not know.
        if level < FEATURES and level < request.level():
            return spawn(self._tasks, "rpc/feature level", self._call_if_supported(group, request))
        began_ns = self._clock.monotonic_ns()
        if self.fence.is_enabled and request.IS_FENCED and self.fence.stops(began_ns):
            return rejected(fenced_error())
        if request.MAY_READ_NOW and (partition := self._replicas.partition_of(group)) and partition.is_current:
            result = request.read_now(partition)
            if result is not None:
                return resolved(result)
        promise: RetryingPromise[T] = RetryingPromise(partial(self._start_search, group, request, began_ns))
        self._call_leader(group, request, promise, bundles)
        return promise

    async def call_each(self, groups: Sequence[int], request: Rpc[T]) -> list[Promise[T]]:
        """Like `call` for each group, and wait until all are done. Reads for one node share their messages."""
        may_bundle = len(groups) > 1 and request.READ_ONLY and self._catalogue.features >= LEVEL_11
        calls: list[Promise[T]] = []
        for first in range(0, len(groups), BUNDLE_REQUESTS_MAX):
            if first:
                await enter_slice(self._clock)
            bundles: Bundles = defaultdict(Bundle)
            for group in groups[first : first + BUNDLE_REQUESTS_MAX]:
                calls.append(self.call(group, request, bundles if may_bundle else None))
            for node, bundle in bundles.items():
                bundle.send(partial(self._peers.call, node, CHANNEL, timeout_ms=RPC_TIMEOUT_MS + request.wait_ms))
        if running := [call for call in calls if not call.done]:
            await all_of(running).wait()
        return calls

    async def _call_if_supported(self, group: int, request: Rpc[T]) -> T:
        await self._require_level(request.level())
        return await self.call(group, request).wait()

    def call_nearest(self, group: int, request: FetchRpc) -> Promise[Fetched]:
        """Fetch from the local replica, even if it is a follower, and fall back to the leader."""
        search = partial(self._start_search, group, request, self._clock.monotonic_ns())
        promise: RetryingPromise[Fetched] = RetryingPromise(search, partial(self._call_leader, group, request))
        if self._leads(group):
            promise.reject(no_replica_error())  # does not fail the promise: its fallback calls the leader
        else:
            replace(request, nearest=True).handle(self._replicas, group, promise)
        return promise

    def _call_leader(
        self, group: int, request: Rpc[T], promise: RetryingPromise[T], bundles: Bundles | None = None
    ) -> None:
        if self._leads(group):
            if request.IS_TRAFFIC:
                # Count it as coming from this node. The counts serve to move leaders near their clients.
                self._replicas.traffic[group, self.leaders.node_id] += 1
            run_rpc(request, self._replicas, group, promise)
        else:
            self._send(self.leaders.node(group), group, request, promise, bundles)

    def _send(
        self, node: int, group: int, request: Rpc[T], promise: Promise[T], bundles: Bundles | None = None
    ) -> None:
        if node in (0, self.leaders.node_id):  # no leader is known, or the cache wrongly names this node
            promise.reject(no_leader_error())
            return
        fields, payload = request.encode_request()
        head = [request.KIND, group, *fields]
        if bundles is None:
            pending = self._peers.call(node, CHANNEL, head, payload, RPC_TIMEOUT_MS + request.wait_ms)
        else:
            pending = bundles[node].add(head, payload)
        pending.then(partial(self._on_response, node, group, request, promise))
        promise.when_abandoned(pending.abandon)

    def _on_response(
        self, node: int, group: int, request: Rpc[T], promise: Promise[T], done: Promise[ReceivedResponse]
    ) -> None:
        error = done.error
        if error is None:
            promise.resolve(request.decode_response(*done.result()))
            return
        if isinstance(error, NotLeader):
            self.leaders.on_not_leader(group, node, error)
        elif is_transient(error):
            self.leaders.invalidate(group, node)
        promise.reject(error)

    def _start_search(
        self, group: int, request: Rpc[T], began_ns: int, promise: RetryingPromise[T], error: PlaitError
    ) -> None:
        if self.stopped or (error.unknown and not request.IDEMPOTENT):
            promise.reject(error)  # this time the promise fails, because it has used its one retry
        else:
            self._tasks.spawn(f"route/{group}", self._search, group, request, began_ns, promise, error)

    async def _search(
        self, group: int, request: Rpc[T], began_ns: int, promise: Promise[T], error: PlaitError
    ) -> None:
        """Try the possible leaders in turn until one answers, or SEARCH_MS has passed.

        `error` is the error of the latest attempt. `unknown_outcome` is the error of the first attempt that may
        have changed state. The caller gets it in place of a later retriable error, which would wrongly claim that
        nothing was done.
        """
        clock = self._clock
        search = LeaderSearch()
        deadline_ns = clock.monotonic_ns() + SEARCH_MS * NS_PER_MS
        unknown_outcome = _unknown_outcome(request, error)
        while not promise.abandoned:
            if request.IS_FENCED and self.fence.stops(began_ns):
                promise.reject(unknown_outcome or fenced_error())
                return
            step = search.next(self._known_leader(group), self._candidates(group))
            if isinstance(step, Wait):
                await clock.sleep_ms(step.backoff_ms)
                if self._catalogue.group_is_deleted(group):
                    promise.reject(NotFound("the topic or queue was deleted; nothing was done"))
                    return
                if clock.monotonic_ns() >= deadline_ns:
                    promise.reject(unknown_outcome or search_timeout_error(error, group, self.leaders.outages))
                    return
                continue
            attempt: Promise[T] = Promise()
            promise.when_abandoned(attempt.abandon)
            resent = request.for_retry((clock.monotonic_ns() - began_ns) // NS_PER_MS)
            if step.node == self.leaders.node_id:
                run_rpc(resent, self._replicas, group, attempt)
            else:
                self._send(step.node, group, resent, attempt)
            try:
                result = await attempt.wait()
            except PlaitError as failure:
                is_final = not is_transient(failure) or (failure.unknown and not request.IDEMPOTENT)
                if is_final:
                    if unknown_outcome is not None and failure.retriable:
                        promise.reject(unknown_outcome)
                    else:
                        promise.reject(failure)
                    return
                error = failure
                if unknown_outcome is None:
                    unknown_outcome = _unknown_outcome(request, failure)
            else:
                if step.node != self.leaders.node_id:
                    self.leaders.on_served(group, step.node)
                if unknown_outcome is None or request.is_conclusive(result):
                    promise.resolve(result)
                else:
                    promise.reject(unknown_outcome)
                return

    def _known_leader(self, group: int) -> int:
        return self.leaders.node_id if self._leads(group) else self.leaders.node(group)

    def _candidates(self, group: int) -> list[int]:
        """Return the nodes to try as leader: the other replicas, or this node if there are no others."""
        return self.leaders.replicas(group) or [self.leaders.node_id]


def _unknown_outcome(request: Rpc[Any], error: PlaitError) -> PlaitError | None:
    """Return `error` if the failed request may still have changed state, otherwise None."""
    return error if error.unknown and not request.READ_ONLY else None


def no_leader_error() -> NotLeader:
    return NotLeader("this node knows no leader; nothing was done; try again", leader=0)


def search_timeout_error(last_error: PlaitError, group: int, outages: Outages) -> PlaitError:
    details: dict[str, Any] = {"leader": 0, "searched_ms": SEARCH_MS}
    if outages.is_offline(group):
        details["offline"] = True
    problem = f"{outages.name_of(group)}: no leader was found within {SEARCH_MS / 1_000:g} s"
    if cause := outages.lost_majority(group):
        message = f"{problem}, because {cause}; nothing was done; try again when those nodes are back"
    else:
        message = (
            f"{problem} (last error: {cause_of(last_error)}); nothing was done; try again or use another node"
        )
    return NotLeader(message, **details)
