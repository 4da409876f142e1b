"""Authenticates API requests, routes them to handlers, and turns errors into responses."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from urllib.parse import parse_qsl, unquote

from cluster.auth.principal import Principal
from gateways.common.http.logins import Logins
from gateways.common.http.messages import HttpRequest, HttpResponse
from gateways.common.http.responses import Refusal, json_response, method_not_allowed
from gateways.http.api import actions, browse, connections, groups, resources
from gateways.http.api.call import Call, Json, Params, decode_body, to_json
from node.broker import Broker, BrokerSession
from plait.version import __version__
from plait.wire import errors
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.environment import Environment

PREFIX = "/api/v1/"
Handler = Callable[..., Awaitable[object]]
"""Gets the `Call`, then the path segment for each `*` of its route."""

Routes = dict[str, dict[str, Handler]]

ROUTES: Routes = {
    "overview": {"GET": resources.overview},
    "nodes": {"GET": resources.nodes},
    "connections": {"GET": connections.search},
    "queues": {"GET": partial(resources.destinations, kind="queue")},
    "queues/*": {"GET": partial(resources.destination, kind="queue")},
    "queues/*/messages": {"GET": browse.peek, "POST": partial(actions.publish, kind="queue")},
    "queues/*/messages/*/*": {"GET": browse.queue_message},
    "queues/*/pending": {"GET": browse.pending},
    "queues/*/consumers": {"GET": connections.consumers},
    "queues/*/pause": {"POST": partial(actions.set_paused, paused=True)},
    "queues/*/resume": {"POST": partial(actions.set_paused, paused=False)},
    "queues/*/purge": {"POST": actions.purge},
    "queues/*/redrive": {
        "GET": partial(actions.redrive_progress, stop=False),
        "POST": actions.redrive,
        "DELETE": partial(actions.redrive_progress, stop=True),
    },
    "topics": {"GET": partial(resources.destinations, kind="topic")},
    "topics/*": {"GET": partial(resources.destination, kind="topic")},
    "topics/*/messages": {"GET": browse.read_topic, "POST": partial(actions.publish, kind="topic")},
    "topics/*/messages/*/*": {"GET": browse.topic_message},
    "topics/*/subscriptions/*": {"GET": resources.subscription},
    "topics/*/subscriptions/*/messages": {"GET": browse.peek},
    "topics/*/subscriptions/*/messages/*/*": {"GET": browse.subscription_message},
    "topics/*/subscriptions/*/pending": {"GET": browse.pending},
    "topics/*/subscriptions/*/consumers": {"GET": connections.consumers},
    "subscriptions": {"GET": resources.subscriptions},
    "groups": {"GET": groups.search},
    "groups/*": {"GET": groups.describe},
    "exchanges": {"GET": resources.exchanges},
    "exchanges/*": {"GET": resources.exchange},
    "exchanges/*/messages": {"POST": actions.publish_to_exchange},
}
STATUSES: dict[type[PlaitError], int] = {
    errors.AuthenticationFailed: 401,
    errors.PermissionDenied: 403,
    errors.NotFound: 404,
    errors.OffsetOutOfRange: 404,
    errors.AlreadyExists: 409,
    errors.InUse: 409,
    errors.RecordTooLarge: 413,
    errors.LimitReached: 429,
    errors.Overloaded: 429,
    errors.InternalError: 500,
    errors.StorageDamaged: 500,
    errors.Closed: 503,
    errors.NotLeader: 503,
    errors.OutcomeUnknown: 503,
    errors.TimedOut: 503,
    errors.Unavailable: 503,
    errors.StorageFull: 507,
}
"""Any other error has status 400."""


class Credentials(Params, frozen=True):
    user: str
    password: str


class Api:
    def __init__(
        self, env: Environment, broker: Broker, new_secret: Callable[[], bytes], more_routes: Routes
    ) -> None:
        self._routes = ROUTES | more_routes
        self._env = env
        self._broker = broker
        self._logins = Logins(broker, env.clock, new_secret)

    async def respond(self, request: HttpRequest, path: str, query: str) -> HttpResponse:
        """Raises Refusal."""
        content_type = request.headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
        if request.method == b"POST" and content_type != b"application/json":  # an HTML form cannot send this
            raise Refusal(
                415,
                "bad_request",
                "a POST request needs the header Content-Type: application/json; with curl, use --json '{}'",
            )
        try:
            if path == f"{PREFIX}session":
                result: object = await self._session(request)
            else:
                result = await self._call(request, path, query)
        except PlaitError as error:
            raise _refusal(error) from None
        return json_response(200, to_json(result))

    async def _call(self, request: HttpRequest, path: str, query: str) -> object:
        principal = await self._logins.authenticate(request)
        try:
            handler, arguments = _route(self._routes, request.method, path)
            parameters = dict(parse_qsl(query, errors="strict"))
        except UnicodeError:
            raise BadRequest("the URL is not valid UTF-8; percent-encode names as UTF-8") from None
        namespace = parameters.pop("namespace", "")
        with closing(BrokerSession(self._broker, principal, namespace, qualified_names=True)) as session:
            try:
                return await handler(Call(self._env, session, request, parameters), *arguments)
            except PlaitError as error:
                raise session.names.error(error) from None

    async def _session(self, request: HttpRequest) -> Json:
        if request.method == b"POST" and self._broker.auth.required:
            credentials = decode_body(request, Credentials)
            principal, token = await self._logins.log_in(request, credentials.user, credentials.password)
            self._broker.access.log_action(principal.user, "log in over HTTP", source=request.peer_host)
            return self._describe_session(principal) | {"token": token}
        if request.method == b"DELETE":
            self._logins.log_out(request)
            return {}
        if request.method not in (b"GET", b"HEAD", b"POST"):
            raise method_not_allowed(request.method, ["GET", "POST", "DELETE"])
        try:
            return self._describe_session(await self._logins.authenticate(request))
        except AuthenticationFailed:
            return {"login_required": True, "user": None, "version": __version__}

    def _describe_session(self, principal: Principal) -> Json:
        with closing(BrokerSession(self._broker, principal, "")) as session:
            return {
                "login_required": self._broker.auth.required,
                "user": principal.user or None,
                "version": __version__,
                "administrator": session.topology.is_administrator,
                "namespaces": session.topology.namespaces(),
                "cluster_id": session.cluster_id,
                "node": session.topology.node_id,
            }


def _route(routes: Routes, method: bytes, path: str) -> tuple[Handler, list[str]]:
    segments = path.removeprefix(PREFIX).split("/")
    for route, handlers in routes.items():
        parts = route.split("/")
        if len(parts) != len(segments):
            continue
        pairs = list(zip(parts, segments, strict=True))
        if all(segment and part in ("*", segment) for part, segment in pairs):
            handler = handlers.get("GET" if method == b"HEAD" else method.decode())
            if handler is None:
                raise method_not_allowed(method, list(handlers))
            return handler, [_name(segment) for part, segment in pairs if part == "*"]
    lists = ", ".join(PREFIX + route for route in ROUTES if "/" not in route)
    raise Refusal(404, "not_found", f"there is no endpoint {path:.300}; start at one of {lists}")


def _name(segment: str) -> str:
    """Browsers drop the segments "." and "..", even if percent-encoded, so these names may follow a "="."""
    return segment[1:] if segment in ("=.", "=..") else unquote(segment, errors="strict")


def _refusal(error: PlaitError) -> Refusal:
    status = next((STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES), 400)
    # Only Bearer is offered, because a browser answers Basic with its own dialog and then caches the password.
    headers = 'WWW-Authenticate: Bearer realm="plait"\r\n' if status == 401 else ""
    if error.retry_after_s:
        headers += f"Retry-After: {math.ceil(error.retry_after_s)}\r\n"
    return Refusal(status, error.code, error.message, headers)
