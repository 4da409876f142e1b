"""basic.publish and confirm.select."""

from __future__ import annotations

from collections.abc import Awaitable
from functools import partial

from cluster.auth.accounts import IMPERSONATOR
from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.confirms import PublishTracker, explain_publish
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.exchanges import require_exchange
from gateways.amqp.message import read_incoming
from gateways.amqp.parser import COMMAND_BYTES, Publish
from gateways.amqp.reply_to import ADDRESS_PREFIX, REPLY_QUEUE_BYTES, send_reply, with_reply_address
from gateways.amqp.tx import Transaction
from node.broker import Broker, FlowControl
from plait.wire.errors import PlaitError
from plait.wire.mapping.amqp import Incoming
from replication.runtime.promise import Promise


def _publish(channel: Channel, publish: Publish) -> Awaitable[None] | None:
    """Check a message, and store it or add it to the transaction.

    Return what the channel must wait for, if anything.
    """
    if publish.method.immediate:
        raise AmqpError(Code.NOT_IMPLEMENTED, "immediate=true")
    limit_bytes = channel.broker.limits.max_record_bytes
    if publish.body_bytes > limit_bytes:
        reason = f"message size {publish.body_bytes} is larger than configured max size {limit_bytes}"
        raise AmqpError(Code.PRECONDITION_FAILED, reason)
    message = read_incoming(publish.properties)
    if message.reply_to == REPLY_QUEUE_BYTES:  # direct reply-to: replace the pseudo-queue with a real address
        message = read_incoming(with_reply_address(channel, publish.properties))
    if message.user_id is not None:
        check_user(message.user_id, channel.session.client_info.user, channel.session.node)
    store = partial(_store, channel, publish, message)
    # An estimate of the memory that the message holds until it is stored.
    size_bytes = COMMAND_BYTES + publish.body_bytes + len(publish.properties) + 2 * len(message.headers)
    tracker = channel.state(PublishTracker)
    if not channel.transactional:
        may_close_channel = tracker.add(publish, store, size_bytes)  # calls `store`
        # As in RabbitMQ, a publish that closes the channel discards the commands after it, so those must wait for
        # its outcome. Otherwise a client that forwards a message could ack the original although the copy failed.
        return channel.wait_in_flight(only_publishes=True) if may_close_channel else None
    channel.state(Transaction).add_publish(partial(tracker.add, publish, store, size_bytes), size_bytes)
    # The message is stored only at tx.commit, but a missing exchange or permission is reported now.
    if _is_reply(publish.method):
        return None
    _authorize(channel, publish.method)
    is_known = channel.broker.exchanges.is_known(publish.method.exchange, publish.method.routing_key)
    return None if is_known else _find(channel, publish.method)


def _authorize(channel: Channel, method: methods.BasicPublish) -> None:
    try:
        channel.broker.exchanges.authorize(method.exchange, method.routing_key)
    except PlaitError as error:
        raise explain_publish(channel, method.exchange, error) from None


async def _find(channel: Channel, method: methods.BasicPublish) -> None:
    """Look up an exchange that this node does not know yet. Then authorize again, since it may be internal."""
    await require_exchange(channel, method.exchange)
    _authorize(channel, method)


def _is_reply(method: methods.BasicPublish) -> bool:
    """Return whether the message answers an RPC through RabbitMQ's direct reply-to."""
    return not method.exchange and method.routing_key.startswith(ADDRESS_PREFIX)


def _store(channel: Channel, publish: Publish, message: Incoming, flow: FlowControl) -> Promise[int]:
    method = publish.method
    client = channel.session.client
    if _is_reply(method):
        return send_reply(channel, method.routing_key, message.properties, publish.body)
    return channel.broker.exchanges.publish(
        method.exchange,
        method.routing_key,
        publish.body,
        message.headers,
        client,
        more_keys=message.more_keys,
        flow=flow,
    )


def check_user(user_id: bytes, user: str, node: Broker) -> None:
    if user_id != user.encode() and not node.access.has_tag(user, IMPERSONATOR):
        reason = (
            f"user_id property set to '{user_id.decode(errors='replace')}' but authenticated user was '{user}'"
        )
        raise AmqpError(Code.PRECONDITION_FAILED, reason)


def _select(channel: Channel, method: methods.ConfirmSelect) -> None:
    if channel.transactional:
        raise AmqpError(Code.PRECONDITION_FAILED, "cannot switch from tx to confirm mode")
    channel.state(PublishTracker).confirming = True
    if not method.no_wait:
        channel.send(methods.ConfirmSelectOk())


HANDLERS: Handlers = {Publish: _publish, methods.ConfirmSelect: _select}
