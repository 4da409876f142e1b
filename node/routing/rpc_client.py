"""RPC client that finds a Raft group's leader and retries across leader changes.

The first attempt goes to the local replica if it leads, otherwise to the cached leader, and needs no task. After a
transient error, a task tries the hinted leader and each replica, with backoff, for up to SEARCH_MS.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from cluster.placement.leader_lookup import SEARCH_MS, Rest, Search
from node.groups.leader_cache import Leaders
from node.partition.fetch import Fetched
from node.routing.rpc_server import CHANNEL
from node.rpc.base import Place, Question, not_here
from node.rpc.partition import FetchFrom
from plait.wire.errors import NotFound, NotLeader, OutcomeUnknown, Overloaded, PlaitError, Unavailable
from replication.peers.channels import Heard
from replication.peers.peers import Peers
from replication.runtime.actor import Promise
from replication.runtime.environment import Clock, Tasks

T = TypeVar("T")
ANSWER_MS = 5_000
"""Timeout of one RPC attempt, in addition to the request's long-poll time."""
NS_PER_MS = 1_000_000


class Elsewhere(Promise[T]):
    """A promise that calls a retry function on its first transient error instead of failing."""

    __slots__ = ("_nearest", "_otherwise")

    def __init__(
        self,
        otherwise: Callable[[Elsewhere[T], PlaitError], None],
        nearest: Callable[[Elsewhere[T]], None] | None = None,
    ) -> None:
        """`fallback`, if given, handles the first PlaitError of any kind. `retry` then handles the next error."""
        super().__init__()
        self._otherwise: Callable[[Elsewhere[T], PlaitError], None] | None = otherwise
        self._nearest = nearest

    def reject(self, error: Exception) -> None:
        """Run the fallback or retry function if one applies, otherwise fail the promise."""
        nearest, self._nearest = self._nearest, None
        if nearest is not None and not self.done and isinstance(error, PlaitError):
            nearest(self)
            return
        otherwise, self._otherwise = self._otherwise, None
        if otherwise is not None and not self.done and passes(error):
            assert isinstance(error, PlaitError)
            otherwise(self, error)
        else:
            super().reject(error)


def passes(error: Exception | None) -> bool:
    """Return whether a request that failed with `error` may succeed on another node or a little later."""
    if isinstance(error, Overloaded):
        return error.details.get("reason") == "asks"  # the peer link is full, not the partition
    if isinstance(error, OutcomeUnknown):
        return not error.details.get("forgotten")
    return isinstance(error, NotLeader | Unavailable)


class Routes:
    """Sends RPCs to the leader of a Raft group, local or remote."""

    def __init__(
        self,
        leaders: Leaders,
        place: Place,
        leads: Callable[[int], bool],
        is_deleted: Callable[[int], bool],
        peers: Peers,
        tasks: Tasks,
        clock: Clock,
    ) -> None:
        self.leaders = leaders
        self._place = place
        self._leads = leads
        self._is_deleted = is_deleted
        self._peers = peers
        self._tasks = tasks
        self._clock = clock
        self.stopped = False

    def stop(self) -> None:
        """Start no more leader searches, because the node is shutting down."""
        self.stopped = True

    def ask(self, group: int, question: Question[T]) -> Promise[T]:
        """Send a request to the group's leader.

        The promise fails with the request's own error, with NotLeader or Unavailable if no leader is found in
        time, or with OutcomeUnknown if the response is lost.
        """
        promise: Elsewhere[T] = Elsewhere(partial(self._look, group, question))
        self._ask_leader(group, question, promise)
        return promise

    def ask_nearest(self, group: int, question: FetchFrom) -> Promise[Fetched]:
        """Fetch from the local replica, even if it is a follower, and fall back to the leader."""
        promise: Elsewhere[Fetched] = Elsewhere(
            partial(self._look, group, question), partial(self._ask_leader, group, question)
        )
        if self._leads(group):
            promise.reject(not_here(group))
        else:
            replace(question, nearest=True).here(self._place, group, promise)
        return promise

    def _ask_leader(self, group: int, question: Question[T], promise: Elsewhere[T]) -> None:
        if self._leads(group):
            question.here(self._place, group, promise)
        else:
            self._send(self.leaders.node(group), group, question, promise)

    def _send(self, node: int, group: int, question: Question[T], promise: Promise[T]) -> None:
        if node in (0, self.leaders.node_id):
            promise.reject(nobody(group))
            return
        timeout_ms = ANSWER_MS + question.wait_ms
        head = [question.KIND, group, *question.words()]
        asked = self._peers.ask(node, CHANNEL, head, question.payload(), timeout_ms)
        asked.then(partial(self._heard, node, group, question, promise))
        promise.when_abandoned(asked.abandon)

    def _heard(
        self, node: int, group: int, question: Question[T], promise: Promise[T], done: Promise[Heard]
    ) -> None:
        error = done.error
        if error is None:
            promise.resolve(question.result(*done.result()))
            return
        if isinstance(error, NotLeader):
            self.leaders.refused(group, node, error)
        elif passes(error):
            self.leaders.failed(group, node)
        promise.reject(error)

    def _look(self, group: int, question: Question[T], promise: Elsewhere[T], error: PlaitError) -> None:
        if self.stopped or (error.unknown and not question.REPEATS):
            promise.reject(error)
        else:
            self._tasks.spawn(f"route/{group}", self._search, group, question, promise, error)

    async def _search(self, group: int, question: Question[T], promise: Promise[T], error: PlaitError) -> None:
        clock, search = self._clock, Search()
        deadline_ns = clock.monotonic_ns() + SEARCH_MS * NS_PER_MS
        doubt = _doubt(question, error)
        while not promise.abandoned:
            step = search.next(self._known(group), self._others(group))
            if isinstance(step, Rest):
                await clock.sleep_until(clock.monotonic_ns() + step.rest_ms * NS_PER_MS)
                if self._is_deleted(group):
                    promise.reject(NotFound("the topic or queue was deleted; nothing was done"))
                    return
                if clock.monotonic_ns() >= deadline_ns:
                    promise.reject(doubt or told(error))
                    return
                continue
            attempt: Promise[T] = Promise()
            promise.when_abandoned(attempt.abandon)
            if step.node == self.leaders.node_id:
                question.here(self._place, group, attempt)
            else:
                self._send(step.node, group, question, attempt)
            try:
                promise.resolve(await attempt.wait())
                return
            except PlaitError as refusal:
                if not passes(refusal) or (refusal.unknown and not question.REPEATS):
                    promise.reject(doubt if doubt is not None and refusal.retriable else refusal)
                    return
                error, doubt = refusal, doubt or _doubt(question, refusal)

    def _known(self, group: int) -> int:
        return self.leaders.node_id if self._leads(group) else self.leaders.node(group)

    def _others(self, group: int) -> list[int]:
        """Return the other replica nodes, or this node if it is the only one, so it can report its failure."""
        return self.leaders.replicas(group) or [self.leaders.node_id]


def _doubt(question: Question[Any], error: PlaitError) -> PlaitError | None:
    """Return `error` if the attempt may have changed state. Later rejections must not hide this outcome."""
    return error if error.unknown and not question.READS else None


def nobody(group: int) -> NotLeader:
    """Build the error for a Raft group with no known leader."""
    return NotLeader(f"no leader of group {group} is known; nothing was done; try again", leader=0)


def told(error: PlaitError) -> PlaitError:
    """Build the client's error for a leader search that timed out."""
    details: dict[str, Any] = {"leader": 0, "searched_ms": SEARCH_MS}
    return NotLeader(
        f"no leader was found within {SEARCH_MS / 1_000:g} s; nothing was done; try again or use another "
        f"node (last error: {error.message})",
        **details,
    )
