"""Handlers for exchanges and bindings."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import BindingInfo, ExchangeInfo
from plait.wire.native import responses
from plait.wire.native.requests import exchanges
from replication.runtime.promise import Promise


@handles(exchanges.DeclareExchange)
def declare(session: Session, request: exchanges.DeclareExchange, _: memoryview) -> None:
    exchange = ExchangeInfo(
        request.name, request.type, request.durable, request.auto_delete, request.internal, request.arguments
    )
    session.reply_empty(request.correlation, session.broker.exchanges.declare(exchange))


@handles(exchanges.DeleteExchange)
def delete(session: Session, request: exchanges.DeleteExchange, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.exchanges.delete(request.name, request.if_unused))


@handles(exchanges.DescribeExchange)
def describe(session: Session, request: exchanges.DescribeExchange, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.exchanges.describe(request.name))


@handles(exchanges.ListExchanges)
def list_exchanges(session: Session, request: exchanges.ListExchanges, _: memoryview) -> None:
    session.reply_list(request.correlation, session.broker.exchanges.names())


@handles(exchanges.Bind, exchanges.Unbind)
def change_binding(session: Session, request: exchanges.Bind, _: memoryview) -> None:
    broker = session.broker.exchanges
    apply = broker.unbind if isinstance(request, exchanges.Unbind) else broker.bind
    binding = BindingInfo(request.source, request.destination, request.to, request.routing_key, request.arguments)
    session.reply_empty(request.correlation, apply(binding, session.client))


@handles(exchanges.ListBindings)
def list_bindings(session: Session, request: exchanges.ListBindings, _: memoryview) -> None:
    session.reply_list(request.correlation, session.broker.exchanges.bindings(request.source))


@handles(exchanges.PublishToExchange)
def publish(session: Session, request: exchanges.PublishToExchange, payload: memoryview) -> None:
    headers = bytes(payload[: request.headers_bytes])
    value = bytes(payload[request.headers_bytes :])
    promise = session.broker.exchanges.publish(
        request.exchange, request.routing_key, value, headers, session.client, key=request.key
    )
    size_bytes = len(payload)
    correlation = request.correlation
    session.counters.publishes += 1
    session.counters.publish_bytes += size_bytes
    session.publishing.in_flight_bytes += size_bytes

    def release(_: Promise[int]) -> None:
        session.publishing.in_flight_bytes -= size_bytes

    promise.then(release)
    session.reply_with(correlation, promise, lambda copies: responses.ok(correlation, {"copies": copies}))
