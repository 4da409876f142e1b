"""Handlers for topics, queues, the cluster, publishing, fetching, consumers and consumer groups."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gateways.native.fetch import Fetch
from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Fetched, GroupAssignment, Located
from plait.wire import Buffer, requests, responses
from plait.wire.batch import read_header
from plait.wire.errors import Closed
from plait.wire.filters import filter_from
from plait.wire.requests import EndPoll
from plait.wire.subscribing import FetchMatching
from replication.runtime.promise import Promise


@handles(requests.Ping)
def ping(session: Session, request: requests.Ping, _: memoryview) -> None:
    session.write_buffer.append(responses.ok(request.correlation))


@handles(requests.Create)
def create(session: Session, request: requests.Create, _: memoryview) -> None:
    settings = request.settings
    if settings.get("exclusive") is True:
        settings = {**settings, "exclusive": session.register_owner()}
    promise = session.broker.admin.create(request.kind, request.name, settings)
    session.reply(request.correlation, promise)


@handles(requests.Describe)
def describe(session: Session, request: requests.Describe, _: memoryview) -> None:
    promise = session.broker.admin.describe(request.name, request.known)
    session.reply(request.correlation, promise)


@handles(requests.Delete)
def delete(session: Session, request: requests.Delete, _: memoryview) -> None:
    promise = session.broker.admin.delete(request.name, request.topic_id)
    session.reply_empty(request.correlation, promise)


@handles(requests.ListNames)
def list_names(session: Session, request: requests.ListNames, _: memoryview) -> None:
    """Describe all topics or queues that the client can see."""
    session.reply(request.correlation, session.broker.admin.names(request.kind, request.after_id))


@handles(requests.ClusterStatus)
def cluster_status(session: Session, request: requests.ClusterStatus, _: memoryview) -> None:
    """Report the status of all nodes. Topic names keep their namespace, since this is for operators."""

    session.reply(request.correlation, session.broker.cluster.status())


@handles(requests.Resize)
def resize(session: Session, request: requests.Resize, _: memoryview) -> None:
    """Add partitions to a topic or queue, or change its replication factor."""
    promise = session.broker.admin.resize(request.name, request.partitions, request.replicas)
    session.reply(request.correlation, promise)


@handles(requests.Change)
def change(session: Session, request: requests.Change, _: memoryview) -> None:
    promise = session.broker.admin.change(request.name, request.settings)
    session.reply(request.correlation, promise)


@handles(requests.ChangeNode)
def change_node(session: Session, request: requests.ChangeNode, _: memoryview) -> None:
    """Activate, drain or remove a node."""
    promise = session.broker.cluster.change_node(request.node_id, request.state)
    session.reply_empty(request.correlation, promise)


@handles(requests.ClusterSettings)
def cluster_settings(session: Session, request: requests.ClusterSettings, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.cluster.settings())


@handles(requests.ChangeClusterSettings)
def change_cluster_settings(session: Session, request: requests.ChangeClusterSettings, _: memoryview) -> None:
    """Change cluster-wide settings and reply with all of them."""
    promise = session.broker.cluster.change_settings(request.values, request.reset)
    session.reply(request.correlation, promise)


@handles(requests.Subscriptions)
def subscriptions(session: Session, request: requests.Subscriptions, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.admin.subscriptions(request.name))


@handles(requests.NewProducer)
def new_producer(session: Session, request: requests.NewProducer, _: memoryview) -> None:

    def encode(value: tuple[int, int]) -> list[Buffer]:
        return responses.ok(request.correlation, *value)

    session.reply_with(request.correlation, session.broker.publisher.new_producer(), encode)


@handles(requests.Publish)
def publish(session: Session, request: requests.Publish, batch: memoryview) -> None:
    session.publishing.publish(request.correlation, request.name, request.partition, batch, request.wait_ms)


@handles(requests.Fetch, FetchMatching)
def fetch(session: Session, request: requests.Fetch | FetchMatching, _: memoryview) -> None:
    """Read batches, long-polling if there are none. Raises LimitReached, or SettingInvalid for a bad filter."""
    limits = session.limits
    session.check_long_poll("fetch")
    limit_bytes = min(request.max_bytes, limits.fetch_bytes_max, session.broker.limits.max_batch_bytes)
    wait_ms = min(request.wait_ms, limits.fetch_wait_ms_max)

    def read_batches(offset: int, max_bytes: int, wait_ms: int) -> Promise[Fetched]:
        return session.broker.reader.fetch(
            request.name, request.partition, offset, max_bytes, wait_ms, request.nearest
        )

    fetch_from = Fetch(session.fetch_budget, read_batches, limit_bytes)
    if isinstance(request, FetchMatching):
        record_filter = filter_from(request.filter)
        promise = session.broker.subscriptions.fetch(
            request.name, fetch_from, record_filter, request.offset, limit_bytes, wait_ms
        )
    else:
        promise = fetch_from(request.offset, wait_ms)
    session.counters.fetches += 1
    capacity_bytes = session.broker.limits.max_batch_bytes

    def fetched(value: Fetched) -> list[Buffer]:
        batches, next_offset = within(value.batches, value.next_offset, capacity_bytes)
        session.counters.records_fetched += max(0, next_offset - request.offset)
        fields = [value.start_offset, value.end_offset, next_offset]
        if (partitions := session.broker.reader.partition_count(request.name)) is not None:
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


@handles(requests.Locate)
def locate(session: Session, request: requests.Locate, _: memoryview) -> None:

    def located(value: Located) -> list[Buffer]:
        return responses.ok(request.correlation, value.offset, value.start, value.end)

    session.reply_with(
        request.correlation, session.broker.reader.locate(request.name, request.partition, request.at), located
    )


@handles(requests.Commit)
def commit(session: Session, request: requests.Commit, _: memoryview) -> None:
    promise = session.broker.offsets.commit(
        request.subscription, request.name, list(request.positions), request.sought
    )
    session.reply_empty(request.correlation, promise)


@handles(requests.Committed)
def committed(session: Session, request: requests.Committed, _: memoryview) -> None:

    def found(positions: list[tuple[int, int]]) -> list[Buffer]:
        return responses.ok(request.correlation, [list(position) for position in positions])

    session.reply_with(
        request.correlation,
        session.broker.offsets.committed(request.subscription, request.name),
        found,
    )


@handles(requests.Consume)
def consume(session: Session, request: requests.Consume, _: memoryview) -> None:
    session.consumers.consume(request)
    session.cover_lease(request.lease_ms)


@handles(requests.Settle)
def settle(session: Session, request: requests.Settle, _: memoryview) -> None:
    session.consumers.settle(request)
    if request.action == "extend":
        session.cover_lease(request.span_ms)


@handles(EndPoll)
def end_poll(session: Session, request: EndPoll, _: memoryview) -> None:
    if (promise := session.polls.get(request.poll)) is not None:
        promise.abandon(Closed("the client ended this long poll"))
    session.write_buffer.append(responses.ok(request.correlation))


@handles(requests.Flow)
def flow(session: Session, request: requests.Flow, _: memoryview) -> None:
    session.consumers.flow(request)


@handles(requests.Cancel)
def cancel(session: Session, request: requests.Cancel, _: memoryview) -> None:
    session.consumers.cancel(request)


@handles(requests.Join)
def join(session: Session, request: requests.Join, _: memoryview) -> None:
    promise = session.broker.groups.join(
        request.subscription,
        request.member,
        request.client,
        list(request.topics),
        request.session_ms,
    )
    session.reply_with(request.correlation, promise, _assignment_encoder(request.correlation))


@handles(requests.Heartbeat)
def heartbeat(session: Session, request: requests.Heartbeat, _: memoryview) -> None:
    """Renew a group member's session and reply with its assignment. Raises LimitReached."""
    session.check_long_poll("heartbeat")
    promise = session.broker.groups.heartbeat(
        request.subscription,
        request.member,
        request.acknowledged,
        request.known,
        request.wait_ms,
    )
    session.reply_with(request.correlation, promise, _assignment_encoder(request.correlation), long_poll=True)


@handles(requests.Leave)
def leave(session: Session, request: requests.Leave, _: memoryview) -> None:
    promise = session.broker.groups.leave(request.subscription, request.member)
    session.reply_empty(request.correlation, promise)


@handles(requests.MemberCommit)
def member_commit(session: Session, request: requests.MemberCommit, _: memoryview) -> None:
    promise = session.broker.groups.commit(
        request.subscription,
        request.member,
        request.generation,
        request.name,
        list(request.positions),
        request.sought,
    )
    session.reply_empty(request.correlation, promise)


@handles(requests.Groups)
def groups(session: Session, request: requests.Groups, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.groups.names())


@handles(requests.DescribeGroup)
def describe_group(session: Session, request: requests.DescribeGroup, _: memoryview) -> None:
    promise = session.broker.groups.describe(request.subscription)
    session.reply(request.correlation, promise)


@handles(requests.DeleteGroup)
def delete_group(session: Session, request: requests.DeleteGroup, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.classic_groups.delete(request.name))


def _assignment_encoder(correlation: int) -> Callable[[GroupAssignment], list[Buffer]]:
    def encode(assigned: GroupAssignment) -> list[Buffer]:
        return responses.ok(correlation, assigned.generation, assigned.partitions)

    return encode
