"""Request handlers of the native protocol, and the dispatch table.

A handler calls the client's `BrokerSession`, which resolves names and checks permissions, and encodes the result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gateways.native import backup, browse, exchanges, partition_transfer, permissions, receive, transactions
from gateways.native import subscriptions as topic_subscriptions
from gateways.native.auth import USER_HANDLERS, login_handlers
from gateways.native.fetch import Fetch
from gateways.native.queue_admin import QUEUE_ADMIN_HANDLERS
from gateways.native.session import Handler, Session
from node.broker import Fetched, GroupAssignment, Located
from plait.wire import Buffer, messages
from plait.wire.batch import read_header
from plait.wire.dead_letters import FEATURE_ERROR
from plait.wire.errors import Closed, UnsupportedVersion
from plait.wire.filters import filter_from
from plait.wire.kinds import FEATURE_END_POLL, FEATURE_PAGES, FEATURE_RECEIVE, FEATURE_SEEN
from plait.wire.pinning import FEATURE_PINNED
from plait.wire.requests import EndPoll
from plait.wire.subscribing import FETCH_MATCHING, FetchMatching
from replication.runtime.promise import Promise


def hello(session: Session, request: messages.Hello, _: memoryview) -> None:
    """Negotiate the protocol version and namespace. Raises UnsupportedVersion or NameInvalid."""
    version = min(request.max_version, messages.VERSION_MAX)
    if version < max(request.min_version, messages.VERSION_MIN):
        raise UnsupportedVersion(
            f"this broker supports protocol versions {messages.VERSION_MIN} to {messages.VERSION_MAX}, "
            f"the client {request.min_version} to {request.max_version}; upgrade the older one"
        )
    session.establish(request.namespace)
    session.client_name = request.client
    session.publishing.leader_hints = request.options.get(messages.OPTION_LEADERS) is True
    broker = session.node
    limits = {
        "max_frame_bytes": session.max_frame_bytes,
        "max_record_bytes": broker.limits.max_record_bytes,
        "max_batch_bytes": broker.limits.max_batch_bytes,
        "features": [
            FEATURE_SEEN,
            FEATURE_PINNED,
            messages.FEATURE_NEAREST,
            messages.FEATURE_WAIT,
            messages.FEATURE_SEEK,
            messages.FEATURE_ID,
            FEATURE_PAGES,
            FEATURE_ERROR,
            messages.FEATURE_FLOW,
            FEATURE_END_POLL,
            FEATURE_RECEIVE,
        ],
    }
    if request.options.get(messages.OPTION_HEARTBEAT) is True and session.limits.heartbeat_timeout_s:
        session.heartbeat_timeout_s = session.limits.heartbeat_timeout_s
        limits["heartbeat_timeout_ms"] = round(session.heartbeat_timeout_s * 1_000)
    session.write_buffer.append(
        messages.welcome(
            request.correlation, version, broker.cluster_id, broker.node_id, broker.incarnation, limits
        )
    )


def ping(session: Session, request: messages.Ping, _: memoryview) -> None:
    session.write_buffer.append(messages.ok(request.correlation))


def create(session: Session, request: messages.Create, _: memoryview) -> None:
    settings = request.settings
    if settings.get("exclusive") is True:
        settings = {**settings, "exclusive": session.register_owner()}
    promise = session.broker.admin.create(request.kind, request.name, settings)
    session.reply(request.correlation, promise)


def describe(session: Session, request: messages.Describe, _: memoryview) -> None:
    promise = session.broker.admin.describe(request.name, request.known)
    session.reply(request.correlation, promise)


def delete(session: Session, request: messages.Delete, _: memoryview) -> None:
    promise = session.broker.admin.delete(request.name, request.topic_id)
    session.reply_empty(request.correlation, promise)


def list_names(session: Session, request: messages.ListNames, _: memoryview) -> None:
    """Describe all topics or queues that the client can see."""
    session.reply(request.correlation, session.broker.admin.names(request.kind, request.after_id))


def cluster_status(session: Session, request: messages.ClusterStatus, _: memoryview) -> None:
    """Report the status of all nodes. Topic names keep their namespace, since this is for operators."""

    session.reply(request.correlation, session.broker.cluster.status())


def resize(session: Session, request: messages.Resize, _: memoryview) -> None:
    """Add partitions to a topic or queue, or change its replication factor."""
    promise = session.broker.admin.resize(request.name, request.partitions, request.replicas)
    session.reply(request.correlation, promise)


def change(session: Session, request: messages.Change, _: memoryview) -> None:
    promise = session.broker.admin.change(request.name, request.settings)
    session.reply(request.correlation, promise)


def change_node(session: Session, request: messages.ChangeNode, _: memoryview) -> None:
    """Activate, drain or remove a node."""
    promise = session.broker.cluster.change_node(request.node_id, request.state)
    session.reply_empty(request.correlation, promise)


def cluster_settings(session: Session, request: messages.ClusterSettings, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.cluster.settings())


def change_cluster_settings(session: Session, request: messages.ChangeClusterSettings, _: memoryview) -> None:
    """Change cluster-wide settings and reply with all of them."""
    promise = session.broker.cluster.change_settings(request.values, request.reset)
    session.reply(request.correlation, promise)


def subscriptions(session: Session, request: messages.Subscriptions, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.admin.subscriptions(request.name))


def new_producer(session: Session, request: messages.NewProducer, _: memoryview) -> None:

    def encode(value: tuple[int, int]) -> list[Buffer]:
        return messages.ok(request.correlation, *value)

    session.reply_with(request.correlation, session.broker.publisher.new_producer(), encode)


def publish(session: Session, request: messages.Publish, batch: memoryview) -> None:
    session.publishing.publish(request.correlation, request.name, request.partition, batch, request.wait_ms)


def fetch(session: Session, request: messages.Fetch | FetchMatching, _: memoryview) -> None:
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
        return messages.ok(request.correlation, *fields, payload=batches)

    session.reply_with(request.correlation, promise, fetched, long_poll=True)
    promise.then(lambda _: fetch_from.release())  # after the response, which may fill the write buffer


def within(batches: Sequence[Buffer], next_offset: int, remaining_bytes: int) -> tuple[Sequence[Buffer], int]:
    """Return the leading batches that fit (at least one) and the offset after them."""
    for number, batch in enumerate(batches):
        remaining_bytes -= len(batch)
        if remaining_bytes < 0 and number > 0:
            return batches[:number], read_header(batch).base_offset
    return batches, next_offset


def locate(session: Session, request: messages.Locate, _: memoryview) -> None:

    def located(value: Located) -> list[Buffer]:
        return messages.ok(request.correlation, value.offset, value.start, value.end)

    session.reply_with(
        request.correlation, session.broker.reader.locate(request.name, request.partition, request.at), located
    )


def commit(session: Session, request: messages.Commit, _: memoryview) -> None:
    promise = session.broker.offsets.commit(
        request.subscription, request.name, list(request.positions), request.sought
    )
    session.reply_empty(request.correlation, promise)


def committed(session: Session, request: messages.Committed, _: memoryview) -> None:

    def found(positions: list[tuple[int, int]]) -> list[Buffer]:
        return messages.ok(request.correlation, [list(position) for position in positions])

    session.reply_with(
        request.correlation,
        session.broker.offsets.committed(request.subscription, request.name),
        found,
    )


def consume(session: Session, request: messages.Consume, _: memoryview) -> None:
    session.consumers.consume(request)
    session.cover_lease(request.lease_ms)


def settle(session: Session, request: messages.Settle, _: memoryview) -> None:
    session.consumers.settle(request)
    if request.action == "extend":
        session.cover_lease(request.span_ms)


def end_poll(session: Session, request: EndPoll, _: memoryview) -> None:
    if (promise := session.polls.get(request.poll)) is not None:
        promise.abandon(Closed("the client ended this long poll"))
    session.write_buffer.append(messages.ok(request.correlation))


def flow(session: Session, request: messages.Flow, _: memoryview) -> None:
    session.consumers.flow(request)


def cancel(session: Session, request: messages.Cancel, _: memoryview) -> None:
    session.consumers.cancel(request)


def join(session: Session, request: messages.Join, _: memoryview) -> None:
    promise = session.broker.groups.join(
        request.subscription,
        request.member,
        request.client,
        list(request.topics),
        request.session_ms,
    )
    session.reply_with(request.correlation, promise, _assignment_encoder(request.correlation))


def heartbeat(session: Session, request: messages.Heartbeat, _: memoryview) -> None:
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


def leave(session: Session, request: messages.Leave, _: memoryview) -> None:
    promise = session.broker.groups.leave(request.subscription, request.member)
    session.reply_empty(request.correlation, promise)


def member_commit(session: Session, request: messages.MemberCommit, _: memoryview) -> None:
    promise = session.broker.groups.commit(
        request.subscription,
        request.member,
        request.generation,
        request.name,
        list(request.positions),
        request.sought,
    )
    session.reply_empty(request.correlation, promise)


def groups(session: Session, request: messages.Groups, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.groups.names())


def describe_group(session: Session, request: messages.DescribeGroup, _: memoryview) -> None:
    promise = session.broker.groups.describe(request.subscription)
    session.reply(request.correlation, promise)


def delete_group(session: Session, request: messages.DeleteGroup, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.classic_groups.delete(request.name))


def _assignment_encoder(correlation: int) -> Callable[[GroupAssignment], list[Buffer]]:
    def encode(assigned: GroupAssignment) -> list[Buffer]:
        return messages.ok(correlation, assigned.generation, assigned.partitions)

    return encode


HANDLERS: dict[int, Handler] = {
    **login_handlers(hello),
    **USER_HANDLERS,
    **backup.HANDLERS,
    messages.PING: ping,
    messages.CREATE: create,
    messages.DESCRIBE: describe,
    messages.DELETE: delete,
    messages.LIST: list_names,
    messages.STATUS: cluster_status,
    messages.RESIZE: resize,
    messages.NODE: change_node,
    messages.SETTINGS: cluster_settings,
    messages.CHANGE_SETTINGS: change_cluster_settings,
    messages.PRODUCER: new_producer,
    messages.PUBLISH: publish,
    messages.FETCH: fetch,
    FETCH_MATCHING: fetch,
    messages.LOCATE: locate,
    messages.COMMIT: commit,
    messages.COMMITTED: committed,
    messages.CONSUME: consume,
    messages.SETTLE: settle,
    messages.FLOW: flow,
    EndPoll.KIND: end_poll,
    messages.CANCEL: cancel,
    messages.SUBSCRIPTIONS: subscriptions,
    messages.JOIN: join,
    messages.HEARTBEAT: heartbeat,
    messages.LEAVE: leave,
    messages.MEMBER_COMMIT: member_commit,
    messages.GROUPS: groups,
    messages.DESCRIBE_GROUP: describe_group,
    messages.DELETE_GROUP: delete_group,
    **browse.HANDLERS,
    **exchanges.HANDLERS,
    **partition_transfer.HANDLERS,
    **permissions.HANDLERS,
    **receive.HANDLERS,
    **transactions.HANDLERS,
    messages.CHANGE: change,
    **topic_subscriptions.HANDLERS,
    **QUEUE_ADMIN_HANDLERS,
}
"""Handlers by request kind. Only the publish requests and IMPORT_PAGE have a payload."""
