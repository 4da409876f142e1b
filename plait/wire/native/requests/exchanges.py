"""Requests for exchanges and bindings in the connection's namespace."""

from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import U31, choice

ALTERNATE_EXCHANGE = "alternate-exchange"
"""Argument naming the exchange for unroutable messages."""
POLICY_ALTERNATE_EXCHANGE = "x-policy-alternate-exchange"
"""The same from a RabbitMQ policy that an earlier version imported. A redeclaration does not compare it."""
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


def _optional_bytes(value: Any) -> Any:
    if value is not None and type(value) is not bytes:
        raise ValueError("must be bytes or null")
    return value


@request(100, "DECLARE_EXCHANGE")
class DeclareExchange(Request):
    name: str
    type: str
    durable: bool
    auto_delete: bool
    internal: bool
    arguments: dict[str, Any]


@request(101, "DELETE_EXCHANGE")
class DeleteExchange(Request):
    name: str
    if_unused: bool


@request(102, "DESCRIBE_EXCHANGE", read_only=True)
class DescribeExchange(Request):
    name: str


@request(103, "EXCHANGES", read_only=True)
class ListExchanges(Request):
    """List the exchanges, including the built-in ones."""


@request(104, "BIND")
class Bind(Request):
    source: str
    destination: str
    to: Annotated[str, choice("queue", "exchange")]
    """The destination type: "queue" (which includes topics) or "exchange"."""
    routing_key: str
    arguments: dict[str, Any]


@request(105, "UNBIND")
class Unbind(Bind):
    """Remove the binding with these fields."""


@request(106, "BINDINGS", read_only=True)
class ListBindings(Request):
    source: str


@request(107, "PUBLISH_TO_EXCHANGE", has_payload=True)
class PublishToExchange(Request):
    """Route one message. The payload is its headers in the record format, then its value.

    The response is a map with the number of stored `copies`.
    """

    exchange: str
    routing_key: str
    key: Annotated[bytes | None, _optional_bytes]
    headers_bytes: Annotated[int, U31]
