"""Requests for exchanges and bindings in the connection's namespace."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, U31, Layout, boolean, choice, mapping
from plait.wire.requests import Request, request

ALTERNATE_EXCHANGE = "alternate-exchange"
"""Argument naming the exchange for unroutable messages."""
POLICY_ALTERNATE_EXCHANGE = "x-policy-alternate-exchange"
"""The same from an imported RabbitMQ policy. Clients do not declare it, so a redeclaration does not compare it."""
PREDECLARED = {
    "": "direct",
    "amq.direct": "direct",
    "amq.fanout": "fanout",
    "amq.topic": "topic",
    "amq.headers": "headers",
    "amq.match": "headers",
    "amq.rabbitmq.trace": "topic",
}
"""The built-in exchanges of every virtual host, and their types."""


@dataclass(slots=True)
class DeclareExchange(Request):
    KIND = 100
    name: str
    type: str
    durable: bool
    auto_delete: bool
    internal: bool
    arguments: dict[str, Any]


@dataclass(slots=True)
class DeleteExchange(Request):
    KIND = 101
    name: str
    if_unused: bool


@dataclass(slots=True)
class DescribeExchange(Request):
    KIND = 102
    name: str


@dataclass(slots=True)
class ListExchanges(Request):
    KIND = 103


@dataclass(slots=True)
class Bind(Request):
    KIND = 104
    source: str
    destination: str
    to: str
    """The destination type: "queue" (which includes topics) or "exchange"."""
    routing_key: str
    arguments: dict[str, Any]


@dataclass(slots=True)
class Unbind(Bind):
    KIND = 105


@dataclass(slots=True)
class ListBindings(Request):
    KIND = 106
    source: str


@dataclass(slots=True)
class PublishToExchange(Request):
    """Route one message. The payload is its headers in the record format, then its value.

    The response is a map with the number of stored `copies`.
    """

    KIND = 107
    exchange: str
    routing_key: str
    key: bytes | None
    headers_bytes: int


def _optional_bytes(value: Any) -> Any:
    if value is not None and type(value) is not bytes:
        raise ValueError("must be bytes or null")
    return value


_BINDING = (NAME, NAME, choice("queue", "exchange"), NAME, mapping())
LAYOUTS: tuple[Layout[Any], ...] = (
    request("DECLARE_EXCHANGE", DeclareExchange, NAME, NAME, boolean, boolean, boolean, mapping()),
    request("DELETE_EXCHANGE", DeleteExchange, NAME, boolean),
    request("DESCRIBE_EXCHANGE", DescribeExchange, NAME),
    request("EXCHANGES", ListExchanges),
    request("BIND", Bind, *_BINDING),
    request("UNBIND", Unbind, *_BINDING),
    request("BINDINGS", ListBindings, NAME),
    request("PUBLISH_TO_EXCHANGE", PublishToExchange, NAME, NAME, _optional_bytes, U31),
)
