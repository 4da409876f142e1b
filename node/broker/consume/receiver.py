"""Pull receive: leases that belong to no connection, and can be settled through any node.

A single partition is long-polled directly. With several, a request first finds the partitions that have records,
waiting on all of them if necessary, and then leases from one at a time so that it never exceeds its limits.

The request goes on without a partition that has no leader:

- at once, if that partition's nodes are known to be down;
- after STRAGGLER_MS, if another partition has records;
- otherwise, when the search for its leader fails.

This serves SQS's ReceiveMessage, AMQP's basic.get and Kafka's share fetches. basic.get sets the option `hold`,
which gives leases without a deadline.

A client may retry a request under the same id. Each such *attempt* has the same lease *owner*, and so gets the
records that an earlier attempt leased. A request is *abandoned* when its caller stops waiting.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.broker.consume.attachment import settle_command
from node.broker.consume.consumers import ConsumerOptions, ConsumerService
from node.broker.consume.receive_types import RECEIVE_BYTES, RECEIVE_RECORDS_MAX, ReceivedRecords, ReceiveOptions
from node.broker.consume.request_merger import Item, RequestMerger, Target
from node.broker.service import BrokerContext, BrokerService
from node.delivery.lease_owners import (
    COUNTED_REQUEST,
    NO_DEADLINE_MS,
    anonymous_owner,
    is_share_owner,
    node_owner,
    sqs_owner,
)
from node.delivery.subscription import Settled
from node.dispatch.consumer import LeasedRun
from node.partition.consuming.pull_receive import LeaseTimes, ReceiveResult, single_active_error
from node.raft_groups.transient_errors import is_transient
from node.routing.consumer_proxy import ConsumerRouter
from node.routing.rpc_client import RpcClient
from node.rpc.partition import SettleLeasesRpc, SettleReceivedRpc
from node.rpc.receive import CancelReceiveRpc, ReceiveRpc
from plait.wire.errors import BadRequest, NotFound, PlaitError
from replication.runtime.actor import ActorScheduler
from replication.runtime.environment import NS_PER_MS, Clock
from replication.runtime.promise import Promise, all_of, rejected

RETRY_MS = 10
"""Pause before a request waits again, after another consumer took the records that woke it."""
STRAGGLER_MS = 100
"""How long a request waits for the other partitions once one has records."""
_LAST_ATTEMPT = 1 << 32
"""Higher than any real attempt, so that cancelling it cancels them all."""


class Receiver(BrokerService):
    """Leases and settles records without an attachment (`Broker.receiver`)."""

    def __init__(self, context: BrokerContext, consumers: ConsumerService, scheduler: ActorScheduler) -> None:
        super().__init__(context)
        self._consumers = consumers
        self._merger = RequestMerger(scheduler, self._receive, self._settle)

    def receive(self, name: str, subscription: str, options: ReceiveOptions) -> Promise[ReceivedRecords]:
        """Lease records of a queue (subscription "") or shared subscription, waiting for the first.

        If the promise is abandoned, the records are requeued without counting the delivery.
        """
        if options.mergeable:  # it may be combined with concurrent requests into one call of `_receive`
            return self._merger.receive(name, subscription, options)
        return self._receive(name, subscription, options)

    def _receive(self, name: str, subscription: str, options: ReceiveOptions) -> Promise[ReceivedRecords]:
        def start() -> Promise[ReceivedRecords]:
            try:
                consumer = ConsumerOptions(options.max_records, options.lease_ms, options.client)
                topic, _ = self._consumers.find_source(name, subscription, consumer)
                if (options.partition or 0) >= len(topic.groups):
                    raise NotFound(f"{topic.name} has no partition {options.partition}")
                is_single_active = (
                    isinstance(topic.settings, QueueSettings) and topic.settings.single_active_consumer
                )
                # As in RabbitMQ, only basic.get (`hold`) on a classic queue may bypass a single active consumer.
                if is_single_active and (not options.hold or topic.settings.rules.is_quorum):
                    raise single_active_error(topic.name)
            except PlaitError as error:
                return rejected(error)
            owner = self.owner_of(options)
            wanted = options
            if options.hold:
                wanted = replace(options, lease_ms=NO_DEADLINE_MS)
            request = _Request(self._rpc, self._clock, self._consumers.router, topic, subscription, owner, wanted)
            if len(topic.groups) == 1 or options.partition is not None:
                promise = request.run_on_one_partition(options.partition or 0)
            else:
                promise = self._spawn("receive", request.run(self._unavailable(topic)))
            promise.when_abandoned(request.abandon)
            return promise

        return self._resolver.retry_if_stale(start)

    def owner_of(self, options: ReceiveOptions) -> str:
        """Return the owner id of a request's leases. Its form tells the partition how to treat them."""
        if options.hold:
            # These leases have no deadline, and end when this node stops.
            return node_owner(self._metadata.node_id, self._metadata.incarnation, options.request_id)
        if options.request_id.startswith(COUNTED_REQUEST):
            # The prefix marks a request from SQS, for which every lease timeout counts toward `max_deliveries`.
            return sqs_owner(options.request_id.removeprefix(COUNTED_REQUEST))
        if options.partition is not None and is_share_owner(options.request_id):
            # The request id of a Kafka share fetch is already an owner id.
            return options.request_id
        return anonymous_owner(options.request_id)

    def cancel(self, name: str, request_id: str) -> Promise[None]:
        """End all attempts of a request, and requeue its records without counting the delivery."""
        return self._spawn("cancel", self._cancel(name, anonymous_owner(request_id)))

    def settle(
        self,
        name: str,
        subscription: str,
        source: tuple[str, int],
        partition: int,
        action: str,
        span_ms: int,
        items: Sequence[tuple[int, int, int]],
        text: str = "",
    ) -> Promise[Settled]:
        """Settle received records like `Attachment.settle`. Repeating a recent settlement succeeds.

        Two extra actions apply to records that were delivered, even if their lease has ended: "delete"
        acknowledges them, and "hide" leases them for `span_ms`, or requeues them for 0.
        The deletes of one turn of the event loop share a command and its result.

        `source` is the (cluster id, topic id) that the records came from. Rejects with BadRequest if that is not
        `name`, since every topic issues the same lease ids.
        """
        target = name, subscription, source, partition
        if action == "delete":
            return self._merger.delete(target, items)
        return self._settle(target, items, action, span_ms, text)

    def _settle(
        self, target: Target, items: Sequence[Item], action: str = "delete", span_ms: int = 0, text: str = ""
    ) -> Promise[Settled]:
        name, subscription, source, partition = target
        try:
            command = settle_command(subscription, action, span_ms, items, text)
        except PlaitError as error:
            return rejected(error)
        with suppress(NotFound):  # the fast path, without a task, if this node knows the source
            known = self._resolver.find(name)
            if source == (self._metadata.cluster_id, known.topic_id) and 0 <= partition < len(known.groups):
                return self._rpc.call(known.groups[partition], SettleReceivedRpc(command))

        async def settle() -> Settled:
            topic = await self._resolver.find_or_refresh(name)
            _, source_topic_id = source
            # This node's metadata may be stale, so catch up before refusing.
            if topic.topic_id != source_topic_id or partition >= len(topic.groups):
                await self._metadata.read_barrier()
                topic = self._resolver.find(name)
            if source != (self._metadata.cluster_id, topic.topic_id):
                raise BadRequest(
                    f"the receipt is not from {topic.name}, but from another queue, topic or cluster, or from a "
                    "deleted one with this name; nothing was settled"
                )
            if not 0 <= partition < len(topic.groups):
                raise NotFound(f"there is no partition {partition}; nothing was settled")
            settled: Promise[Settled] = self._rpc.call(topic.groups[partition], SettleReceivedRpc(command))
            return await settled.wait()

        return self._spawn("settle", settle())

    async def _cancel(self, name: str, owner: str) -> None:
        topic = await self._resolver.find_or_refresh(name)
        for call in [self._rpc.call(group, CancelReceiveRpc(owner, _LAST_ATTEMPT)) for group in topic.groups]:
            await call.wait()


class _Request:
    """One attempt of a receive request, across the partitions of its topic."""

    def __init__(
        self,
        rpc: RpcClient,
        clock: Clock,
        router: ConsumerRouter,
        topic: Topic,
        subscription: str,
        owner: str,
        options: ReceiveOptions,
    ) -> None:
        self._rpc = rpc
        self._router = router
        self._clock = clock
        self._topic = topic
        self._subscription = subscription
        self._options = options
        self._owner = owner
        self._deadline_ns = clock.monotonic_ns() + options.wait_ms * NS_PER_MS
        self._runs: dict[int, list[LeasedRun]] = {}  # the records leased so far, by partition
        self._times: dict[int, list[LeaseTimes]] = {}
        self._calls: dict[int, Promise[ReceiveResult]] = {}  # the latest call to each partition
        self._asked: dict[int, None] = {}  # the partitions that were asked to lease, for `abandon` to requeue
        self._partitions: list[int] = []  # the partitions to ask: all but those found to be unavailable
        self._abandoned = False

    def run_on_one_partition(self, partition: int) -> Promise[ReceivedRecords]:
        """Like `run`, without the cost of a task."""
        promise: Promise[ReceivedRecords] = Promise()
        options = self._options
        records = min(options.max_records, RECEIVE_RECORDS_MAX)
        size_bytes = min(options.max_bytes, RECEIVE_BYTES)

        def on_result(call: Promise[ReceiveResult]) -> None:
            if call.error is not None:
                self._on_failure()
                promise.reject(call.error)
            elif self._must_repeat(call.result()):
                self._call(partition, records, size_bytes, wait=True).then(on_result)
            else:
                self._keep(partition, call.result())
                received = self._result()
                received.available = call.result().available
                promise.resolve(received)

        if options.max_records:  # a call for 0 records leases nothing, so there would be nothing to requeue
            self._asked[partition] = None
        self._call(partition, records, size_bytes, wait=True).then(on_result)
        return promise

    async def run(self, unavailable: Sequence[int]) -> ReceivedRecords:
        self._partitions = list(range(len(self._topic.groups)))
        self._leave_out(unavailable)
        try:
            await self._lease_from(await self._find_available(wait=False))
            while not self._runs and _left_ms(self._clock, self._deadline_ns):
                available = await self._find_available(wait=True)
                await self._lease_from(available)
                if available and not self._runs:
                    await self._clock.sleep_ms(RETRY_MS)
        except PlaitError:
            self._on_failure()
            raise
        finally:
            self._abandon_calls()
        return self._result()

    def _leave_out(self, partitions: Sequence[int]) -> set[int]:
        """Stop asking unavailable partitions, and return those that were dropped.

        A partition that another node can reach is kept, so that its error sends the client there.
        """
        outages = self._router.outages
        groups = self._topic.groups
        left_out = {partition for partition in partitions if not outages.is_served_elsewhere(groups[partition])}
        self._partitions = [partition for partition in self._partitions if partition not in left_out]
        return left_out

    def _on_failure(self) -> None:
        # The failed call may have leased records. With `hold` they have no deadline, so requeue them.
        if self._options.hold and not self._abandoned:
            self.abandon()

    def _result(self) -> ReceivedRecords:
        ready_count = sum([call.value.ready for call in self._calls.values() if call.value is not None])
        settle = partial(_settle_until_applied, self._router, self._topic.groups, self._subscription)
        return ReceivedRecords(self._topic.topic_id, self._runs, ready_count, settle, self._times)

    def abandon(self) -> None:
        """Stop waiting, and requeue the records, including any that are on their way to this node."""
        self._abandoned = True
        self._abandon_calls()
        for call in list(self._calls.values()):
            call.reject(_abandoned_error())
        for partition in {**self._asked, **self._runs}:  # `_runs` may also have an earlier attempt's records
            self._requeue(partition)

    async def _find_available(self, *, wait: bool) -> list[int]:
        """Return the partitions that have records. With `wait`, return as soon as one has.

        Also collects the records that earlier attempts leased.
        """
        partitions = self._partitions
        start = zlib.crc32(self._owner.encode()) % len(partitions)  # spreads requests over the partitions
        rotated = partitions[start:] + partitions[:start]
        # A call for 0 records only asks whether there are any.
        calls = {
            partition: self._call(partition, max_records=0, max_bytes=RECEIVE_BYTES, wait=wait)
            for partition in rotated
        }
        if wait:
            first_answer: Promise[None] = Promise()
            for call in calls.values():
                call.then(lambda _: first_answer.resolve(None))
            await first_answer.wait()
        else:
            await self._wait_for_answers(list(calls.values()))
        finished = {partition: call for partition, call in calls.items() if call.done}
        self._abandon_calls()
        # If any call has succeeded, go on without the partitions that are unavailable.
        if any(call.value is not None for call in finished.values()):
            unavailable = [partition for partition, call in finished.items() if is_transient(call.error)]
            for partition in self._leave_out(unavailable):
                del finished[partition]
        # `call.result()` raises the error of any failed call that is left.
        results = {partition: call.result() for partition, call in finished.items()}
        for partition, result in results.items():
            self._keep(partition, result)
        # If an earlier attempt's records were found, the request returns only those.
        return [] if self._runs else [partition for partition, result in results.items() if result.available]

    async def _wait_for_answers(self, calls: list[Promise[ReceiveResult]]) -> None:
        """Wait for all calls, or for STRAGGLER_MS after one finds records.

        A repeated request waits for all, since any partition may hold the leases of an earlier attempt.
        """
        finished = all_of(calls)
        may_proceed = Promise[None]()

        def proceed_if_available(call: Promise[ReceiveResult]) -> None:
            if call.value and call.value.available:
                may_proceed.resolve(None)

        finished.then(may_proceed.complete_from)
        is_first_attempt = self._options.attempt == 0
        if is_first_attempt:
            for call in calls:
                call.then(proceed_if_available)
        await may_proceed.wait()
        if not finished.done:
            with trio.move_on_after(STRAGGLER_MS / 1_000):
                await finished.wait()

    async def _lease_from(self, partitions: list[int]) -> None:
        """Lease from each partition while there is room. A suspected poison message must be received alone."""
        for partition in partitions:
            if not self._runs:  # nothing is leased yet, so even a suspect is fine, and an error fails the request
                await self._lease(partition)
                continue
            records_left, bytes_left = self._room()
            if records_left <= 0 or bytes_left <= 0 or any(map(_has_suspect, self._runs.values())):
                continue
            try:
                await self._lease(partition)
                # The request already has other records, so it must give back a suspect.
                must_requeue = _has_suspect(self._runs.get(partition, ()))
            except PlaitError:  # the caller still gets the records of the other partitions
                must_requeue = True
            if must_requeue:
                self._runs.pop(partition, None)
                self._requeue(partition)

    async def _lease(self, partition: int) -> None:
        self._asked[partition] = None
        while True:
            records_left, bytes_left = self._room()
            result = await self._call(partition, records_left, bytes_left, wait=False).wait()
            if not self._must_repeat(result):
                break
        self._keep(partition, result)

    def _must_repeat(self, result: ReceiveResult) -> bool:
        """Return whether basic.get must ask again, because the leader has records but did not lease them yet.

        The leader does that while it upgrades its stored priorities. An empty result would tell the client that
        the queue is empty.
        """
        is_withheld = result.available  # set only if the call leased nothing
        return is_withheld and self._options.hold and not self._runs and not self._abandoned

    def _keep(self, partition: int, result: ReceiveResult) -> None:
        if result.runs:
            self._runs[partition] = result.runs
            self._times[partition] = list(result.times)

    def _room(self) -> tuple[int, int]:
        """Return how many more (records, bytes) the request may lease."""
        runs = [leased.run for partition_runs in self._runs.values() for leased in partition_runs]
        return (
            min(self._options.max_records, RECEIVE_RECORDS_MAX) - sum(run.count for run in runs),
            RECEIVE_BYTES - sum(len(run.body) for run in runs),
        )

    def _call(self, partition: int, max_records: int, max_bytes: int, wait: bool) -> Promise[ReceiveResult]:
        if self._abandoned:
            raise _abandoned_error()
        options = self._options
        wait_ms = _left_ms(self._clock, self._deadline_ns) if wait else 0
        request = ReceiveRpc(
            self._subscription,
            self._owner,
            options.attempt,
            max_records,
            max_bytes,
            options.lease_ms,
            options.whole_groups,
            wait_ms,
        )
        call = self._rpc.call(self._topic.groups[partition], request)
        self._calls[partition] = call
        return call

    def _abandon_calls(self) -> None:
        for call in list(self._calls.values()):
            call.abandon()

    def _requeue(self, partition: int) -> None:
        # With `hold`, the leases never time out, so the cancellation must be retried until it is applied.
        call = self._router.call_until_applied if self._options.hold else self._rpc.call
        call(self._topic.groups[partition], CancelReceiveRpc(self._owner, self._options.attempt))


def _settle_until_applied(
    router: ConsumerRouter,
    groups: Sequence[int],
    subscription: str,
    partition: int,
    action: str,
    items: Sequence[tuple[int, int, int]],
) -> Promise[None]:
    command = settle_command(subscription, action, span_ms=0, items=items)
    return router.call_until_applied(groups[partition], SettleLeasesRpc(command))


def _left_ms(clock: Clock, deadline_ns: int) -> int:
    left_ns = deadline_ns - clock.monotonic_ns()
    return max(0, (left_ns + NS_PER_MS - 1) // NS_PER_MS)  # rounded up


def _has_suspect(runs: Sequence[LeasedRun]) -> bool:
    """Return whether a record may have crashed an earlier consumer, and so must be delivered alone."""
    return any(leased.isolation_ms for leased in runs)


def _abandoned_error() -> PlaitError:
    return BadRequest("the caller of this receive request has left")
