"""What a handler gets for one API request, and the JSON form of its result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Any, TypeVar

import msgspec
from msgspec import Struct

from cluster.auth.principal import Principal
from gateways.common.http.messages import HttpRequest
from gateways.http.api.validation import explain
from gateways.http.history import History
from node.broker import Broker, BrokerSession, TopicView
from node.broker.access.denials import Denials
from plait.wire.errors import BadRequest, NotFound
from replication.runtime.environment import Environment

T = TypeVar("T")
Json = dict[str, Any]
PREFIX = "/api/v1/"
BODY_METHODS = ("POST", "PUT", "PATCH")
INTEGER_MAX = (1 << 53) - 1
"""The largest integer that JavaScript reads exactly. Larger ones are sent as strings."""


class Params(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """The base of query parameters and request bodies. A misspelled name is an error."""


class Endpoint(Struct, frozen=True):
    handler: Callable[..., Awaitable[object]]
    """Gets the `Call`, then the path segment for each `{name}` of its route."""
    summary: str
    response: Any
    request: type | None = None
    """The type of the body for BODY_METHODS, and otherwise of the query parameters."""
    is_public: bool = False
    """If set, no login is needed, and the handler gets only the `HttpRequest`."""


Routes = dict[str, dict[str, Endpoint]]
"""By path and method."""


class Call(Struct, frozen=True):
    env: Environment
    broker: BrokerSession
    http: HttpRequest
    parameters: dict[str, str]
    """The query parameters, without `namespace`."""
    history: History
    endpoint: Endpoint
    node: Broker
    """Checks no permissions, unlike `broker`."""
    principal: Principal

    def session_in(self, namespace: str) -> closing[BrokerSession]:
        return closing(BrokerSession(self.node, self.principal, namespace, qualified_names=True))

    @property
    def client(self) -> str:
        """The publisher's name, by which the broker shares capacity under backpressure."""
        return f"http/{self.http.peer_host}"

    @property
    def denials(self) -> Denials:
        return Denials(self.broker)

    def query(self, shape: type[T]) -> T:
        assert shape is self.endpoint.request, "the route must declare the query for the OpenAPI description"
        try:
            return msgspec.convert(self.parameters, shape, strict=False)
        except msgspec.ValidationError as error:
            raise BadRequest(f"invalid query parameter: {explain(error, shape)}") from None

    def body(self, shape: type[T]) -> T:
        assert shape is self.endpoint.request, "the route must declare the body for the OpenAPI description"
        return decode_body(self.http, shape)

    async def find(self, kind: str, name: str) -> TopicView:
        """Look up a queue or topic. Raises NotFound or PermissionDenied.

        If this node does not know the name, it refreshes its metadata, which needs a quorum.
        """
        topology = self.broker.topology
        if topology.topic(name) is None:
            await topology.refresh().wait()
        view = topology.topic(name)
        if view is None:
            raise NotFound(f"there is no {kind} {name!r:.300}")
        if view.kind != kind:
            raise NotFound(f"{name!r:.300} is a {view.kind}, not a {kind}; look under /{view.kind}s")
        return view


def decode_body(request: HttpRequest, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(request.body or b"{}", type=shape)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise BadRequest(f"invalid request body: {explain(error, shape)}") from None


def fields_of(result: Any) -> Json:
    """Return the fields of a struct that are set, without copying their values."""
    return {name: value for name, value in msgspec.structs.asdict(result).items() if value is not msgspec.UNSET}


def to_json(result: object) -> Any:
    return _portable(msgspec.to_builtins(result))


def _portable(value: Any) -> Any:
    """Replace the integers that JavaScript cannot read exactly with strings."""
    if isinstance(value, int):
        return value if abs(value) <= INTEGER_MAX else str(value)
    if isinstance(value, dict):
        return {name: _portable(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_portable(item) for item in value]
    return value
