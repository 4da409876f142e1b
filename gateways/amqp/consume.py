"""basic.consume, get, ack, nack, reject, recover, cancel and qos.

The broker settles a message with one of four actions. "ack" removes it, and "reject" dead-letters or drops it.
"return" requeues it as a failed delivery, to which the queue's retry delay applies. "nack" requeues it without
counting a failure for that delay.
"""

from __future__ import annotations

from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.consume_queue import Gets, QueueConsumer
from gateways.amqp.consumers import Consumer, Consumers
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.exclusive_queues import ExclusiveOwner
from gateways.amqp.queues import find_queue
from gateways.amqp.reply_to import REPLY_QUEUE, ReplyConsumer
from gateways.amqp.stream_consumer import StreamConsumer
from gateways.amqp.tx import Transaction
from replication.runtime.promise import all_of

LIVE_PREFETCH_CLIENT = "py-amqp"
"""Celery's client. Celery raises the prefetch limit for each countdown task that it holds, and expects this to
apply to its running consumers. Other clients expect a per-consumer limit to apply only to later consumers.
"""


async def _new_consumer(channel: Channel, method: methods.BasicConsume) -> Consumer:
    """Choose the kind of consumer."""
    name = channel.queue_name(method.queue)
    if name == REPLY_QUEUE:
        return ReplyConsumer(channel, method)
    queue = await find_queue(channel, name, exact=False)
    if queue is None:
        raise channel.not_found("queue", name)
    if queue.kind == "topic":
        return StreamConsumer(channel, method, name, queue)
    rules = channel.broker.topology.rules(name)
    return QueueConsumer(channel, method, name, rules is not None and rules.is_quorum)


async def _consume(channel: Channel, method: methods.BasicConsume) -> None:
    name = channel.queue_name(method.queue)
    # A *deferred* queue is a temporary queue that this connection has declared, but that the cluster has not yet
    # created. `unused` returns it if it has no consumer. A no-ack consumer can receive its messages directly, and
    # is started by exclusive_queues.py if the queue is ever created.
    deferred = channel.session.state(ExclusiveOwner).unused(name) if method.no_ack else None
    consumer: Consumer
    if deferred:
        consumer = QueueConsumer(channel, method, name, is_quorum=False)
    else:
        consumer = await _new_consumer(channel, method)
    if channel.closed:
        return
    channel_consumers = consumer.consumers
    channel_consumers.add(consumer)
    if method.no_ack and isinstance(consumer, QueueConsumer):
        consumer.receive_directly()
    if deferred:
        deferred.consumer = consumer
    else:
        await consumer.start()
    if not method.no_wait:
        channel.send(methods.BasicConsumeOk(consumer.tag))
    consumer.active = not channel.closed  # the channel may have closed while the consumer was starting
    consumer.poll()


async def _cancel(channel: Channel, method: methods.BasicCancel) -> None:
    consumers = channel.state(Consumers)
    consumer = consumers.by_tag.get(method.consumer_tag)
    if consumer is not None:
        await all_of([consumers.remove(consumer)]).wait()  # `all_of` waits without raising
    if not method.no_wait:
        channel.send(methods.BasicCancelOk(method.consumer_tag))


async def _get(channel: Channel, method: methods.BasicGet) -> None:
    await channel.broker.topology.through_election(lambda: channel.state(Gets).get(method))


def _qos(channel: Channel, method: methods.BasicQos) -> None:
    if method.prefetch_size:
        raise AmqpError(Code.NOT_IMPLEMENTED, f"prefetch_size!=0 ({method.prefetch_size})")
    consumers = channel.state(Consumers)
    channel.send(methods.BasicQosOk())
    if method.is_global:
        consumers.shared_prefetch = method.prefetch_count
    else:
        consumers.prefetch = method.prefetch_count
        if channel.session.client_info.product != LIVE_PREFETCH_CLIENT:
            return  # the limit applies only to later consumers
    for consumer in consumers.by_tag.values():
        if not method.is_global:
            consumer.prefetch = method.prefetch_count
        consumer.on_prefetch_changed()
    consumers.poll()


def _settle(channel: Channel, tag: int, multiple: bool, action: str) -> None:
    """Apply an ack, nack or reject now, or at tx.commit if the channel is transactional."""
    consumers = channel.state(Consumers)
    unacked = consumers.unacked
    taken = unacked.take(tag, multiple)
    if not channel.transactional:
        consumers.settle(taken, action)
        return

    def commit() -> None:
        unacked.unreserve(taken)
        consumers.settle(taken, action)

    if taken:  # set the deliveries aside until the transaction commits or rolls back
        unacked.reserve(taken)
        channel.state(Transaction).add_settlement(commit, unacked.roll_back)


def _ack(channel: Channel, method: methods.BasicAck) -> None:
    _settle(channel, method.delivery_tag, method.multiple, "ack")


def _nack(channel: Channel, method: methods.BasicNack) -> None:
    _settle(channel, method.delivery_tag, method.multiple, "nack" if method.requeue else "reject")


def _reject(channel: Channel, method: methods.BasicReject) -> None:
    # Unlike basic.nack, this has no `multiple`, and its requeue counts as a failed delivery, as in RabbitMQ 4.3.
    _settle(channel, method.delivery_tag, False, "return" if method.requeue else "reject")


def _recover(channel: Channel, method: methods.BasicRecover | methods.BasicRecoverAsync) -> None:
    if not method.requeue:
        raise AmqpError(Code.NOT_IMPLEMENTED, "requeue=false")
    if isinstance(method, methods.BasicRecover):
        channel.send(methods.BasicRecoverOk())
    consumers = channel.state(Consumers)
    # As in basic.ack, tag 0 with `multiple` names every unacknowledged message.
    consumers.settle(consumers.unacked.take(0, multiple=True), "nack")


HANDLERS: Handlers = {
    methods.BasicConsume: _consume,
    methods.BasicCancel: _cancel,
    methods.BasicCancelOk: lambda channel, _: None,  # some clients answer a cancel notification
    methods.BasicQos: _qos,
    methods.BasicGet: _get,
    methods.BasicAck: _ack,
    methods.BasicNack: _nack,
    methods.BasicReject: _reject,
    methods.BasicRecover: _recover,
    methods.BasicRecoverAsync: _recover,
}
