"""exchange.declare, delete, bind and unbind, and queue.bind and unbind. Error texts are RabbitMQ's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from cluster.exchanges.matchers import MATCH, MATCHES
from cluster.exchanges.table import DELAYED_MATCHING, RESERVED_PREFIX, TYPES
from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.queues import locked
from gateways.amqp.scope import Scope
from node.broker import BindingInfo, ExchangeInfo
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound
from plait.wire.mapping.amqp import plain_value
from plait.wire.native.requests.exchanges import ALTERNATE_EXCHANGE

_ARGUMENT_OF = {"declared_alternate": ALTERNATE_EXCHANGE, "matching": DELAYED_MATCHING}
"""RabbitMQ's names for the exchange fields in which a repeated declaration can differ from the first."""


async def _declare(channel: Channel, method: methods.ExchangeDeclare) -> None:
    name = exchange_name(method.exchange)
    if method.passive:
        await require_exchange(channel, name)
    else:
        arguments = plain_value(method.arguments)
        exchange = ExchangeInfo(name, method.type, method.durable, method.auto_delete, method.internal, arguments)
        await create_exchange(channel, exchange)
    if not method.no_wait:
        channel.send(methods.ExchangeDeclareOk())


async def require_exchange(scope: Scope, name: str) -> None:
    """Raise 404 unless the exchange exists. This also finds one that another node has just declared."""
    try:
        await scope.call(lambda: scope.broker.exchanges.describe(name))
    except NotFound:
        raise scope.not_found("exchange", name) from None


async def create_exchange(scope: Scope, exchange: ExchangeInfo) -> None:
    name = exchange.name
    if exchange.type not in TYPES:
        raise AmqpError(Code.PRECONDITION_FAILED, f"unknown exchange type '{exchange.type}'")
    # A client may declare a built-in exchange such as amq.direct again, but may not create a new amq.* one.
    if name.startswith(RESERVED_PREFIX) and not scope.broker.exchanges.is_known(name):
        raise AmqpError(Code.ACCESS_REFUSED, f"exchange name '{name}' contains reserved prefix 'amq.*'")
    try:
        await scope.call(lambda: scope.broker.exchanges.declare(exchange))
    except AlreadyExists as error:
        field = error.field
        received = error.received
        current = error.current
        raise AmqpError(
            Code.PRECONDITION_FAILED,
            f"inequivalent arg '{_ARGUMENT_OF.get(field, field)}' for {scope.describe('exchange', name)}: "
            f"received {_quoted(received)} but current is {_quoted(current)}",
        ) from None


async def _delete(channel: Channel, method: methods.ExchangeDelete) -> None:
    await delete_exchange(channel, exchange_name(method.exchange), method.if_unused)
    if not method.no_wait:
        channel.send(methods.ExchangeDeleteOk())


async def delete_exchange(scope: Scope, name: str, if_unused: bool) -> None:
    label = scope.describe("exchange", name)
    if name.startswith(RESERVED_PREFIX):
        raise AmqpError(Code.ACCESS_REFUSED, f"deletion of system {label} not allowed")
    try:
        await scope.call(lambda: scope.broker.exchanges.delete(name, if_unused))
    except InUse:
        raise AmqpError(Code.PRECONDITION_FAILED, f"{label} in use") from None


async def _bind_exchange(channel: Channel, method: methods.ExchangeBind) -> None:
    await bind(channel, _exchange_binding(method))
    if not method.no_wait:
        channel.send(methods.ExchangeBindOk())


async def _unbind_exchange(channel: Channel, method: methods.ExchangeUnbind) -> None:
    await channel.call(lambda: channel.broker.exchanges.unbind(_exchange_binding(method)))
    if not method.no_wait:
        channel.send(methods.ExchangeUnbindOk())


async def _bind_queue(channel: Channel, method: methods.QueueBind) -> None:
    await bind(channel, _queue_binding(channel, method))
    if not method.no_wait:
        channel.send(methods.QueueBindOk())


async def _unbind_queue(channel: Channel, method: methods.QueueUnbind) -> None:
    await unbind(channel, _queue_binding(channel, method))
    channel.send(methods.QueueUnbindOk())


async def unbind(scope: Scope, binding: BindingInfo) -> None:
    with _binding_errors(scope, binding):
        await scope.call(lambda: scope.broker.exchanges.unbind(binding, scope.client))


async def bind(scope: Scope, binding: BindingInfo) -> None:
    with _binding_errors(scope, binding):
        await scope.call(lambda: scope.broker.exchanges.bind(binding, scope.client))


@contextmanager
def _binding_errors(scope: Scope, binding: BindingInfo) -> Iterator[None]:
    try:
        yield
    except InUse:  # the queue is exclusive to another connection
        raise locked(scope, binding.destination) from None
    except NotFound as error:
        if error.exchange is not None:
            raise scope.not_found("exchange", error.exchange) from None
        raise scope.not_found("queue", binding.destination) from None
    except BadRequest as error:
        if error.argument != MATCH:
            raise
        reason = f"Invalid x-match field value {binding.arguments[MATCH]!r:.60}; expected {', '.join(MATCHES)}"
        raise AmqpError(Code.PRECONDITION_FAILED, reason) from None


def _exchange_binding(method: methods.ExchangeBind | methods.ExchangeUnbind) -> BindingInfo:
    source = exchange_name(method.source)
    destination = exchange_name(method.destination)
    return BindingInfo(source, destination, "exchange", method.routing_key, plain_value(method.arguments))


def _queue_binding(channel: Channel, method: methods.QueueBind | methods.QueueUnbind) -> BindingInfo:
    """Return the binding that a method names.

    If it gives neither a queue nor a routing key, both are the name of the last queue declared.
    """
    queue = channel.queue_name(method.queue)
    routing_key = method.routing_key if method.queue or method.routing_key else queue
    return BindingInfo(exchange_name(method.exchange), queue, "queue", routing_key, plain_value(method.arguments))


def exchange_name(exchange: str) -> str:
    """Strip line breaks from a name, as RabbitMQ does. Raises AmqpError for the default exchange."""
    name = exchange.replace("\r", "").replace("\n", "")
    if not name:
        raise AmqpError(Code.ACCESS_REFUSED, "operation not permitted on the default exchange")
    return name


def _quoted(value: str | bool) -> str:
    """Format a value as RabbitMQ does in an error text."""
    if value == "":
        return "none"
    text = str(value).lower() if isinstance(value, bool) else value
    return f"'{text}'"


HANDLERS: Handlers = {
    methods.ExchangeDeclare: _declare,
    methods.ExchangeDelete: _delete,
    methods.ExchangeBind: _bind_exchange,
    methods.ExchangeUnbind: _unbind_exchange,
    methods.QueueBind: _bind_queue,
    methods.QueueUnbind: _unbind_queue,
}
