"""Handlers for topics, queues, the cluster, publishing, fetching, consumers and consumer groups.

Each gets the session, the decoded request and the frame's payload. `session.reply` and its variants send the
response once a promise completes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gateways.native.fetch import Fetch
from gateways.native.handlers.declaration import handles
from gateways.native.limits import IDLE_FETCH_MS, IDLE_FETCHES_PER_S
from gateways.native.session import Session
from node.broker import Fetched, GroupAssignment, Located
from plait.wire import Buffer
from plait.wire.batch import read_header
from plait.wire.errors import Closed
from plait.wire.filters import filter_from
from plait.wire.native import responses
from plait.wire.native.requests import core
from plait.wire.native.requests.core import EndPoll
from plait.wire.native.requests.subscriptions import FetchMatching
from replication.runtime.promise import Promise


@handles(core.Ping)
def ping(session: Session, request: core.Ping, _: memoryview) -> None:
    session.write_buffer.append(responses.ok(request.correlation))
    session.suggest_nearer_host()  # a periodic chance to send the client back to a host in its own rack


@handles(core.Create)
def create(session: Session, request: core.Create, _: memoryview) -> None:
    settings = request.settings
    if settings.get("exclusive") is True:  # the stored setting is the id of the owning connection
        settings = {**settings, "exclusive": session.register_owner()}
    promise = session.broker.admin.create(request.kind, request.name, settings)
    # Tell `plait apply` which settings this client relies on.
    session.broker.note_declaration(request.name, subscription="", settings=settings, outcome=promise)
    session.reply(request.correlation, promise)


@handles(core.Describe)
def describe(session: Session, request: core.Describe, _: memoryview) -> None:
    # With `known`, this node answers from the statistics that it has, without asking other nodes.
    promise = session.broker.admin.describe(request.name, request.known)
    session.reply(request.correlation, promise)


@handles(core.DescribeAvailable)
def describe_available(session: Session, request: core.DescribeAvailable, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.admin.describe(request.name, available=True))


@handles(core.Delete)
def delete(session: Session, request: core.Delete, _: memoryview) -> None:
    promise = session.broker.admin.delete(request.name, request.topic_id)
    session.reply_empty(request.correlation, promise)


@handles(core.ListNames)
def list_names(session: Session, request: core.ListNames, _: memoryview) -> None:
    """Describe all topics or queues that the client can see."""
    session.reply(request.correlation, session.broker.admin.names(request.kind, request.after_id))


@handles(core.ClusterStatus)
def cluster_status(session: Session, request: core.ClusterStatus, _: memoryview) -> None:
    """Report the status of all nodes. Topic names keep their namespace, since this is for operators."""

    session.reply(request.correlation, session.broker.cluster.status())


@handles(core.Resize)
def resize(session: Session, request: core.Resize, _: memoryview) -> None:
    """Add partitions to a topic or queue, or change its replication factor."""
    promise = session.broker.admin.resize(request.name, request.partitions, request.replicas)
    session.reply(request.correlation, promise)


@handles(core.Change)
def change(session: Session, request: core.Change, _: memoryview) -> None:
    promise = session.broker.admin.change(request.name, request.settings)
    session.reply(request.correlation, promise)


@handles(core.ChangeNode)
def change_node(session: Session, request: core.ChangeNode, _: memoryview) -> None:
    """Activate, drain or remove a node."""
    promise = session.broker.cluster.change_node(request.node_id, request.state)
    session.reply_empty(request.correlation, promise)


@handles(core.Compare)
def compare(session: Session, request: core.Compare, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.cluster.start_comparison(request.keep))


@handles(core.ComparisonProgress)
def comparison_progress(session: Session, request: core.ComparisonProgress, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.cluster.comparison_progress(request.number))


@handles(core.ClusterSettings)
def cluster_settings(session: Session, request: core.ClusterSettings, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.cluster.settings())


@handles(core.ChangeClusterSettings)
def change_cluster_settings(session: Session, request: core.ChangeClusterSettings, _: memoryview) -> None:
    """Change cluster-wide settings and reply with all of them."""
    promise = session.broker.cluster.change_settings(request.values, request.reset)
    session.reply(request.correlation, promise)


@handles(core.Subscriptions)
def subscriptions(session: Session, request: core.Subscriptions, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.admin.subscriptions(request.name))


@handles(core.SubscriptionsAvailable)
def subscriptions_available(session: Session, request: core.SubscriptionsAvailable, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.admin.subscriptions(request.name, available=True))


@handles(core.NewProducer)
def new_producer(session: Session, request: core.NewProducer, _: memoryview) -> None:

    def encode(value: tuple[int, int]) -> list[Buffer]:
        return responses.ok(request.correlation, *value)

    session.reply_with(request.correlation, session.broker.publisher.new_producer(), encode)


@handles(core.Publish)
def publish(session: Session, request: core.Publish, batch: memoryview) -> None:
    session.publishing.publish(request.correlation, request.name, request.partition, batch, request.wait_ms)


@handles(core.Fetch, FetchMatching)
def fetch(session: Session, request: core.Fetch | FetchMatching, _: memoryview) -> None:
    """Read batches, long-polling if there are none. Raises LimitReached, or SettingInvalid for a bad filter."""
    limits = session.limits
    session.check_long_poll("fetch")
    limit_bytes = min(request.max_bytes, limits.fetch_bytes_max, session.broker.limits.max_batch_bytes)
    wait_ms_min = 0
    # With many long polls open, wait longer than asked, so that only about IDLE_FETCHES_PER_S of them time out in
    # each second. A fetch that asks for a short wait is exempt.
    if request.wait_ms >= IDLE_FETCH_MS:
        wait_ms_min = session.counters.long_polls_now * 1_000 // IDLE_FETCHES_PER_S
    wait_ms = min(max(request.wait_ms, wait_ms_min), limits.fetch_wait_ms_max)

    def read_batches(offset: int, max_bytes: int, wait_ms: int) -> Promise[Fetched]:
        return session.broker.reader.fetch(
            request.name, request.partition, offset, max_bytes, wait_ms, request.nearest
        )

    # Calling `fetch_from(offset, wait_ms)` runs `read_batches` within the connection's memory budget for fetches.
    # The memory stays reserved until `release`.
    fetch_from = Fetch(session.fetch_budget, read_batches, limit_bytes)
    if isinstance(request, FetchMatching):
        record_filter = filter_from(request.filter)
        promise = session.broker.subscriptions.fetch(
            request.name, fetch_from, record_filter, request.offset, limit_bytes, wait_ms
        )
    else:
        promise = fetch_from(request.offset, wait_ms)
    session.counters.fetches += 1
    response_bytes_max = session.broker.limits.max_batch_bytes

    def fetched(value: Fetched) -> list[Buffer]:
        batches, next_offset = within(value.batches, value.next_offset, response_bytes_max)
        session.counters.records_fetched += max(0, next_offset - request.offset)
        fields = [value.start_offset, value.end_offset, next_offset]
        partitions = session.broker.reader.partition_count(request.name)
        if partitions is not None:  # only a client that names the topic with its id gets the count
            fields.append(partitions)
        return responses.ok(request.correlation, *fields, payload=batches)

    session.reply_with(request.correlation, promise, fetched, long_poll=True)
    promise.then(lambda _: fetch_from.release())  # after the response, which may fill the write buffer


def within(batches: Sequence[Buffer], next_offset: int, remaining_bytes: int) -> tuple[Sequence[Buffer], int]:
    """Return the leading batches that fit (at least one) and the offset after them."""
    for number, batch in enumerate(batches):
        remaining_bytes -= len(batch)
        if remaining_bytes < 0 and number > 0:
            return batches[:number], read_header(batch).base_offset
    return batches, next_offset


@handles(core.Lag)
def lag(session: Session, request: core.Lag, _: memoryview) -> None:
    promise = session.broker.reader.lag(request.name, request.partition, request.offset)
    session.reply_with(request.correlation, promise, lambda count: responses.ok(request.correlation, count))


@handles(core.Locate)
def locate(session: Session, request: core.Locate, _: memoryview) -> None:

    def located(value: Located) -> list[Buffer]:
        return responses.ok(request.correlation, value.offset, value.start, value.end)

    session.reply_with(
        request.correlation, session.broker.reader.locate(request.name, request.partition, request.at), located
    )


@handles(core.Commit)
def commit(session: Session, request: core.Commit, _: memoryview) -> None:
    """Commit offsets, unless they have been reset since the seek that `request.sought` identifies."""
    promise = session.broker.offsets.commit(
        request.subscription, request.name, list(request.positions), request.sought
    )
    session.reply_empty(request.correlation, promise)


@handles(core.Committed)
def committed(session: Session, request: core.Committed, _: memoryview) -> None:

    def encode(positions: list[tuple[int, int]]) -> list[Buffer]:
        return responses.ok(request.correlation, [list(position) for position in positions])

    session.reply_with(
        request.correlation,
        session.broker.offsets.committed(request.subscription, request.name),
        encode,
    )


@handles(core.Consume)
def consume(session: Session, request: core.Consume, _: memoryview) -> None:
    session.consumers.consume(request)
    session.cover_lease(request.lease_ms)  # the heartbeat timeout must not be shorter than a lease


@handles(core.Settle)
def settle(session: Session, request: core.Settle, _: memoryview) -> None:
    session.consumers.settle(request)
    if request.action in ("extend", "renew"):
        session.cover_lease(request.span_ms)


@handles(EndPoll)
def end_poll(session: Session, request: EndPoll, _: memoryview) -> None:
    promise = session.polls.get(request.poll)
    if promise is not None:
        promise.abandon(Closed("the client ended this long poll"))
    session.write_buffer.append(responses.ok(request.correlation))


@handles(core.Flow)
def flow(session: Session, request: core.Flow, _: memoryview) -> None:
    session.consumers.flow(request)


@handles(core.ChangePrefetch)
def change_prefetch(session: Session, request: core.ChangePrefetch, _: memoryview) -> None:
    session.consumers.change_prefetch(request)


@handles(core.Cancel)
def cancel(session: Session, request: core.Cancel, _: memoryview) -> None:
    session.consumers.cancel(request)


@handles(core.KeepLeases)
def keep_leases(session: Session, request: core.KeepLeases, _: memoryview) -> None:
    session.consumers.keep_leases(request)


@handles(core.AdoptLeases)
def adopt_leases(session: Session, request: core.AdoptLeases, _: memoryview) -> None:
    session.consumers.adopt_leases(request)


@handles(core.Join)
def join(session: Session, request: core.Join, _: memoryview) -> None:
    promise = session.broker.groups.join(
        request.subscription,
        request.member,
        request.client,
        list(request.topics),
        request.session_ms,
    )
    session.reply_with(request.correlation, promise, _assignment_encoder(request.correlation))


@handles(core.Heartbeat)
def heartbeat(session: Session, request: core.Heartbeat, _: memoryview) -> None:
    """Renew a group member's session and reply with its assignment. Raises LimitReached.

    `known` is the latest generation that the member has received, and `acknowledged` the latest whose revoked
    partitions it has released.
    """
    session.check_long_poll("heartbeat")
    promise = session.broker.groups.heartbeat(
        request.subscription,
        request.member,
        request.acknowledged,
        request.known,
        request.wait_ms,
    )
    session.reply_with(request.correlation, promise, _assignment_encoder(request.correlation), long_poll=True)


@handles(core.Leave)
def leave(session: Session, request: core.Leave, _: memoryview) -> None:
    promise = session.broker.groups.leave(request.subscription, request.member)
    session.reply_empty(request.correlation, promise)


@handles(core.MemberCommit)
def member_commit(session: Session, request: core.MemberCommit, _: memoryview) -> None:
    promise = session.broker.groups.commit(
        request.subscription,
        request.member,
        request.generation,
        request.name,
        list(request.positions),
        request.sought,
    )
    session.reply_empty(request.correlation, promise)


@handles(core.Groups)
def groups(session: Session, request: core.Groups, _: memoryview) -> None:
    session.reply_list(request.correlation, session.broker.groups.names())


@handles(core.DescribeGroup)
def describe_group(session: Session, request: core.DescribeGroup, _: memoryview) -> None:
    promise = session.broker.groups.describe(request.subscription, with_lag=True)
    session.reply(request.correlation, promise)


@handles(core.DeleteGroup)
def delete_group(session: Session, request: core.DeleteGroup, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.classic_groups.delete(request.name))


def _assignment_encoder(correlation: int) -> Callable[[GroupAssignment], list[Buffer]]:
    def encode(assigned: GroupAssignment) -> list[Buffer]:
        return responses.ok(correlation, assigned.generation, assigned.partitions)

    return encode
