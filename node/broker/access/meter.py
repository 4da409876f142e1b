"""Applies quotas to one session: counts its connection and traffic, and slows or refuses it.

Traffic is counted after the fact, so a rate can fall into debt. If the session has a connection, its gateway then
pauses the publishes. If it has none, as over HTTP, the next publishes wait here in order. Reads always wait here.

A *debt* is measured as the time until the rate is within its quota again. A quota's *holder* is a user or a
namespace. The key "" selects the session's namespace.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, TypeVar

from cluster.catalogue.quotas import Holder
from node.broker.access.guard import Guard, GuardedService
from node.broker.consume.attachment import Attachment
from node.broker.exchanges.publisher import Plan, lowest_limit_bytes
from node.broker.facade import Broker
from node.broker.quotas.rates import Rate
from plait.wire.batch import packed_headers
from plait.wire.batch.builder import Headers
from plait.wire.errors import LimitReached, Overloaded
from plait.wire.native.pinning import unpinned
from plait.wire.quotas import CONNECTIONS, CONSUME_RATE, PUBLISH_RATE, USER
from replication.runtime.environment import NS_PER_MS
from replication.runtime.promise import Promise, rejected, resolved

T = TypeVar("T")
MESSAGE_BYTES = 64
"""The overhead that a single message counts besides its content. It is about the size of a batch's header."""
WAIT_NS_MAX = 5_000 * NS_PER_MS
"""The longest that a request waits here. It is well below the clients' timeouts."""
RECHECK_NS = 1_000 * NS_PER_MS
"""How soon a waiting read or a paused connection notices that its quota was raised."""
PAUSE_MS_MAX = 3_000
"""The longest pause with which a new connection begins.

The Redis gateway also limits all its pauses to this, because a Redis client may resend after 5 s of silence.
"""
KEYS_CACHED = 1_024
NO_DEADLINE_NS = 1 << 63


class Meter:
    """Counts one session's traffic. Callers skip it unless it `is_active`."""

    is_active: Any = property(attrgetter("_limits"))  # unlike a method, this costs a request no Python call
    """True while the cluster has any quota."""

    def __init__(self, broker: Broker, guard: Guard) -> None:
        self._broker = broker
        self._guard = guard
        self._usage = broker.usage
        self._clock = broker.usage.clock
        self._limits = broker.usage.table.limits
        self._connected: Sequence[Holder] = ()
        """The holders against whose connection quotas this session counts."""
        self._slow_down: Callable[[int], None] | None = None
        self._abort: Callable[[], None] | None = None
        self._slow_reads: Callable[[int], None] | None = None
        self._paused: tuple[int, str] | None = None  # (until when, the key of the last publish)
        self._rates: dict[tuple[str, str], list[tuple[Holder, Rate]]] = {}  # by (quota, key)
        self._revision = -1  # the `usage.revision` for which `_rates` is valid; a change of metadata raises it
        # The publishes that wait out a debt, as (when each may start, the promise that starts it). It is None
        # while no `_release` task runs.
        self._waiting: deque[tuple[int, Promise[None]]] | None = None

    def connect(
        self, slow_down: Callable[[int], None], abort: Callable[[], None], slow_reads: Callable[[int], None] | None
    ) -> None:
        """Count a connection until `close`. Raises LimitReached.

        `slow_down` pauses its publishes for some milliseconds. Kafka and Redis also pass `slow_reads`, for reads.
        """
        user = self._guard.user
        usage = self._usage
        # Those who can raise the quota must be able to connect: administrators or, while authentication is off,
        # the clients of the default namespace.
        is_in_default_namespace = not self._guard.names.name
        is_exempt = self._broker.access.is_administrator(user) if user else is_in_default_namespace
        if not is_exempt:
            holders = self._holders("")
            for holder in holders:
                limit = usage.table.limit(holder, CONNECTIONS)
                if limit is not None and usage.connections[holder] >= limit:
                    raise usage.record(holder.exceeded(CONNECTIONS, limit, "close another connection first"))
            self._connected = holders
            usage.connections.update(holders)
        self._slow_down = slow_down
        self._abort = abort
        self._slow_reads = slow_reads
        if self.is_active and self._connected:  # `_connected` is empty for an exempt session
            # Begin with a pause, or a client could leave its debt behind by reconnecting.
            self._pause_for_debt(PUBLISH_RATE, slow_down)
            if slow_reads is not None:
                self._pause_for_debt(CONSUME_RATE, slow_reads)

    def _pause_for_debt(self, quota: str, pause: Callable[[int], None]) -> None:
        debt_ns, _, _ = self._debt(quota, "")
        wait_ms = debt_ns // NS_PER_MS
        if wait_ms:
            pause(min(wait_ms, PAUSE_MS_MAX))

    def close(self) -> None:
        self._paused = None
        self._usage.connections.subtract(self._connected)
        self._connected = ()

    def is_unlimited(self, quota: str) -> bool:
        """Return whether the session is free of this quota, so that its traffic may bypass the meter."""
        if self.is_active:
            for holder in self._holders(""):
                if self._usage.table.limit(holder, quota) is not None:
                    return False
        return self._broker.new_meter is None  # a test broker's meter injects faults, and must see all traffic

    # Publishing

    def publish(self, key: str, size_bytes: int, store: Callable[[], Promise[T]]) -> Promise[T]:
        """Call `store` now, or later in order, unless a quota refuses the publish."""
        key = unpinned(key)
        error = self._refusal(key)
        if error:
            self._count_published([key], size_bytes)  # refused publishes count too, to stop a flood
            return rejected(error)
        return self._pace([key], size_bytes, store)

    def route(self, plan: Plan, size_bytes: int, store: Callable[[Plan], Promise[int]]) -> Promise[int]:
        """Like `publish`, for a message with any number of copies. It counts once.

        A destination that is over its storage quota fails the publish, but the others get their copies.
        """
        keys = [target.name for target in plan.targets]
        refusals = list(map(self._refusal, keys))
        error = next(filter(None, refusals), None)  # the first refusal, if any
        if error is not None:
            kept = [target for target, refusal in zip(plan.targets, refusals, strict=True) if refusal is None]
            # `plan.only` is a fast path that would store the refused copies too, so it is removed.
            plan = plan._replace(targets=kept, only=None, limit_bytes=lowest_limit_bytes(kept))
        stored = self._pace(keys or [""], size_bytes + MESSAGE_BYTES, partial(store, plan))
        # Report a refusal only after the other copies are stored.
        return stored if error is None else stored.and_then(lambda _: rejected(error))

    def route_each(
        self, copies: Sequence[tuple[str, int]], store: Callable[[list[int]], list[Promise[int]]]
    ) -> list[Promise[int]]:
        """Like `route`, but return a separate result for each copy.

        `copies` has (key, size in bytes) pairs. `store` gets the indexes of the copies that no quota refuses.
        """
        refusals = [self._refusal(key) for key, _ in copies]
        kept = [index for index, refusal in enumerate(refusals) if refusal is None]
        size_bytes = max([size for _, size in copies], default=0) + MESSAGE_BYTES

        def store_kept() -> Promise[dict[int, Promise[int]]]:
            """Resolve to the result of each accepted copy, by its index."""
            return resolved(dict(zip(kept, store(kept), strict=True)))

        keys = [key for key, _ in copies]
        started = self._pace(keys or [""], size_bytes, store_kept)
        return [
            rejected(refusal) if refusal else started.and_then(itemgetter(index))
            for index, refusal in enumerate(refusals)
        ]

    def admit(self, key: str, size_bytes: int) -> None:
        """Count a single message, and raise LimitReached if its destination is over a storage quota."""
        self.count_message(key, size_bytes)  # as in `publish`, a refused message counts too
        error = self._refusal(key)
        if error:
            raise error

    def count_message(self, key: str, size_bytes: int) -> None:
        self._count_published([key], size_bytes + MESSAGE_BYTES)

    def _refusal(self, key: str) -> LimitReached | None:
        return self._usage.storage_refusal(key)

    def _count_published(self, keys: Sequence[str], size_bytes: int) -> None:
        """Count a publish, and pause the connection if that puts the rate in debt."""
        wait_ns = self._count(PUBLISH_RATE, keys, size_bytes)
        if wait_ns < NS_PER_MS or self._slow_down is None:
            return
        # A long pause is made in steps, so that it can end early if the quota is raised. The Kafka and Redis
        # gateways get the whole pause at once: Kafka must tell its client the full throttle time, and Redis
        # shortens the pause to PAUSE_MS_MAX anyway.
        pauses_in_steps = self._slow_reads is None  # only Kafka and Redis pass `slow_reads`
        if wait_ns > RECHECK_NS and pauses_in_steps:
            if self._paused is None:
                self._broker.tasks.spawn("quota pause", self._keep_paused, self._slow_down)
            self._paused = (self._clock.monotonic_ns() + wait_ns, keys[0])
            wait_ns = RECHECK_NS
        self._slow_down(wait_ns // NS_PER_MS)

    async def _keep_paused(self, slow_down: Callable[[int], None]) -> None:
        """Prolong a pause in overlapping steps, so that it ends if the quota is raised."""
        while True:
            await self._clock.sleep_ms(RECHECK_NS // 4 // NS_PER_MS)
            until_ns, key = self._paused or (0, "")  # None once the session has closed
            pause_left_ns = until_ns - self._clock.monotonic_ns()
            debt_ns, _, _ = self._debt(PUBLISH_RATE, key)
            left_ns = min(pause_left_ns, debt_ns, RECHECK_NS)
            if left_ns < NS_PER_MS:
                self._paused = None
                return
            slow_down(left_ns // NS_PER_MS)

    def _pace(self, keys: Sequence[str], size_bytes: int, store: Callable[[], Promise[T]]) -> Promise[T]:
        """Count a publish and call `store`. If there is no connection to pause, first wait out the debt."""
        if self._slow_down is not None:
            self._count_published(keys, size_bytes)
            return store()
        wait_ns, holder, rate = self._debt(PUBLISH_RATE, keys[0])
        if wait_ns > WAIT_NS_MAX:
            cause = holder.exceeded(PUBLISH_RATE, rate.limit, "nothing was stored: publish more slowly")
            self._usage.record(cause, keys[0])
            retry_ms = (wait_ns - WAIT_NS_MAX) // NS_PER_MS
            return rejected(Overloaded(cause.message, reason=cause.reason, retry_after_ms=retry_ms, counted=True))
        self._count(PUBLISH_RATE, keys, size_bytes)
        if not wait_ns and self._waiting is None:  # no debt, and no earlier publish to overtake
            return store()
        if self._waiting is None:
            self._waiting = deque()
            self._broker.tasks.spawn("quota publishes", self._release, self._waiting)
        turn: Promise[None] = Promise()
        self._waiting.append((self._clock.monotonic_ns() + wait_ns, turn))
        return turn.and_then(lambda _: store())

    async def _release(self, waiting: deque[tuple[int, Promise[None]]]) -> None:
        while waiting:
            when_ns, turn = waiting.popleft()
            await self._clock.sleep_until(when_ns)
            turn.resolve(None)
        self._waiting = None

    # Consuming

    def read_bytes_max(self, key: str, max_bytes: int) -> int:
        """Limit one read to what the quota allows in a second."""
        return min([max_bytes, *(rate.limit for _, rate in self._rates_of(CONSUME_RATE, key) if rate.limit)])

    def read(
        self, key: str, wait_ms: int, start: Callable[[int, bool], Promise[T]], size_of: Callable[[T], int]
    ) -> Promise[T]:
        """Start a read when the consume rate has no debt, and count its result.

        `start` gets what is left of `wait_ms`, and whether to read as little as it can because debt remains.
        """
        result: Promise[T] = Promise()

        def on_read(read: Promise[T]) -> None:
            if read.value is not None:
                self.count_consumed(key, size_of(read.value))
            result.complete_from(read)

        def begin(waited_ns: int, is_in_debt: bool) -> None:
            if result.abandoned:
                return
            try:
                read = start(max(0, wait_ms - waited_ns // NS_PER_MS), is_in_debt)
            except Exception as error:  # the caller must get a response, and this may run in a task of the node
                read = rejected(error)
            result.when_abandoned(read.abandon)
            read.then(on_read)

        async def begin_later() -> None:
            began_ns = self._clock.monotonic_ns()
            is_paid = await self._wait_for_credit(key, began_ns + WAIT_NS_MAX, lambda: result.abandoned)
            begin(self._clock.monotonic_ns() - began_ns, not is_paid)

        debt_ns, _, _ = self._debt(CONSUME_RATE, key)
        if debt_ns < NS_PER_MS:
            begin(waited_ns=0, is_in_debt=False)
        else:
            self._broker.tasks.spawn("quota read", begin_later)
        return result

    def count_consumed(self, key: str, size_bytes: int) -> bool:
        """Count bytes that were read, and return whether the consume rate is now in debt."""
        wait_ms = self._count(CONSUME_RATE, [key], size_bytes) // NS_PER_MS if size_bytes else 0
        if wait_ms and self._slow_reads is not None:
            self._slow_reads(wait_ms)
        return wait_ms > 0

    def count_delivered(self, key: str, size_bytes: int, attachment: Attachment | None) -> None:
        """Count what a consumer was sent, and lease it nothing more while the rate is in debt."""

        async def resume(held: Attachment) -> None:
            await self._wait_for_credit(key, NO_DEADLINE_NS, lambda: held.closed)
            if not held.closed:
                held.set_over_quota(False)

        if self.count_consumed(key, size_bytes) and attachment is not None and not attachment.is_over_quota:
            attachment.set_over_quota(True)
            self._broker.tasks.spawn("quota consumer", resume, attachment)

    async def _wait_for_credit(self, key: str, until_ns: int, is_gone: Callable[[], bool]) -> bool:
        """Wait until the consume rate has no debt. Return False if time runs out or the reader leaves first."""
        while True:
            wait_ns, _, _ = self._debt(CONSUME_RATE, key)
            if wait_ns < NS_PER_MS:
                return True
            now_ns = self._clock.monotonic_ns()
            if now_ns >= until_ns or is_gone():
                return False
            await self._clock.sleep_until(min(until_ns, now_ns + min(wait_ns, RECHECK_NS)))

    # Rates

    def _count(self, quota: str, keys: Sequence[str], size_bytes: int) -> int:
        """Add bytes to the rates, and return the longest debt in nanoseconds. All keys are in one namespace."""
        now_ns = self._clock.monotonic_ns()
        longest_ns = 0
        for holder, rate in self._rates_of(quota, keys[0]):
            wait_ns = rate.add(size_bytes, now_ns)
            if wait_ns:
                longest_ns = max(longest_ns, wait_ns)
                for key in keys:
                    self._usage.record_slowdown(holder, quota, unpinned(key), now_ns)
        return longest_ns

    def _debt(self, quota: str, key: str) -> tuple[int, Holder, Rate]:
        """Return the longer of the user's and the namespace's debts in nanoseconds, with its holder and rate."""
        now_ns = self._clock.monotonic_ns()
        return max((rate.wait_ns(now_ns), holder, rate) for holder, rate in self._rates_of(quota, key))

    def _rates_of(self, quota: str, key: str) -> list[tuple[Holder, Rate]]:
        if self._revision != self._usage.revision or len(self._rates) >= KEYS_CACHED:
            self._rates = {}
            self._revision = self._usage.revision
        rates = self._rates.get((quota, key))
        if rates is None:
            rates = [(holder, self._usage.rate(holder, quota)) for holder in self._holders(key)]
            self._rates[quota, key] = rates
        return rates

    def _holders(self, key: str) -> tuple[Holder, Holder]:
        """Return the user, and the namespace of a key or else of the session."""
        # A key such as "shop.orders" begins with its namespace. For "", the session's prefix, "shop.", stands in.
        namespace = self._usage.table.namespace_of(unpinned(key) or self._guard.names.prefix)
        return Holder(USER, self._guard.user), namespace


class MeteredService(GuardedService):
    """A service whose traffic counts against quotas."""

    def __init__(self, broker: Broker, guard: Guard, meter: Meter) -> None:
        super().__init__(broker, guard)
        self._meter = meter


def message_bytes(value: bytes | None, key: bytes | None, headers: Headers | bytes) -> int:
    packed = headers if isinstance(headers, bytes) else packed_headers(headers)
    return len(value or b"") + len(key or b"") + len(packed)
