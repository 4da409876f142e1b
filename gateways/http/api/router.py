"""Authenticates API requests, routes them to handlers, and turns errors into responses."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any
from urllib.parse import parse_qsl, unquote

from cluster.auth.principal import Principal
from gateways.common.http.logins import Logins
from gateways.common.http.messages import HttpRequest, HttpResponse
from gateways.common.http.policy import ConsolePolicy
from gateways.common.http.responses import Refusal, json_response, method_not_allowed
from gateways.http.api.call import PREFIX, Call, Endpoint, Json, Params, Routes, decode_body, to_json
from gateways.http.api.endpoints import ROUTES
from gateways.http.api.openapi import describe
from gateways.http.api.responses import Empty, Session
from gateways.http.history import History
from node.broker import Broker, BrokerSession
from node.broker.admin.losses import Loss
from node.broker.admin.previews import Preview
from plait.version import __version__
from plait.wire import errors
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.environment import Environment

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
        self,
        env: Environment,
        broker: Broker,
        history: History,
        policy: ConsolePolicy,
        new_secret: Callable[[], bytes],
        more: Routes,
    ) -> None:
        public = partial(Endpoint, is_public=True)
        own = {
            "openapi.json": {"GET": public(self._openapi, "Get this description", Json)},
            "session": {
                "GET": public(self._session, "Describe the login", Session),
                "POST": public(self._log_in, "Log in, and get a bearer token", Session, Credentials),
                "DELETE": public(self._log_out, "End the bearer token", Empty),
            },
        }
        self._routes = own | ROUTES | more
        self._description: Json = {}
        self._env = env
        self._policy = policy
        self._broker = broker
        self._history = history
        self._logins = Logins(broker, env.clock, new_secret)

    async def respond(self, request: HttpRequest, path: str, query: str) -> HttpResponse:
        """Serve one API request. Raises Refusal."""
        content_type = request.headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
        if request.method == b"POST" and content_type != b"application/json":  # an HTML form cannot send this
            raise Refusal(
                415,
                "bad_request",
                "a POST request needs the header Content-Type: application/json; with curl, use --json '{}'",
            )
        try:
            return json_response(200, await self._call(request, path, query))
        except PlaitError as error:
            raise _refusal(error) from None

    async def _call(self, request: HttpRequest, path: str, query: str) -> Any:
        try:
            endpoint, arguments = _route(self._routes, request.method, path)
            parameters = dict(parse_qsl(query, errors="strict"))
        except UnicodeError:
            raise BadRequest("the URL is not valid UTF-8; percent-encode names as UTF-8") from None
        if endpoint.is_public:
            return await endpoint.handler(request)
        principal = await self._logins.authenticate(request)
        # A preview may use POST, but changes nothing, so a read-only console allows it.
        if request.method not in (b"GET", b"HEAD") and endpoint.response not in (Preview, Loss):
            self._policy.check_may_change()
        self._history.note_request()
        namespace = parameters.pop("namespace", "")
        with closing(BrokerSession(self._broker, principal, namespace, qualified_names=True)) as session:
            call = Call(self._env, session, request, parameters, self._history, endpoint, self._broker, principal)
            try:
                return to_json(await endpoint.handler(call, *arguments))
            except PlaitError as error:
                raise session.names.error(error) from None  # with the names that the client uses

    async def _openapi(self, request: HttpRequest) -> Json:
        if not self._description:
            self._description = await self._env.tasks.offload("http", partial(describe, self._routes))
        return self._description

    async def _log_in(self, request: HttpRequest) -> Json:
        if not self._broker.auth.required:
            return await self._session(request)
        credentials = decode_body(request, Credentials)
        principal, token = await self._logins.log_in(request, credentials.user, credentials.password)
        self._broker.access.audit.request(principal, "log in over HTTP").end()
        return self._describe_session(principal) | {"token": token}

    async def _log_out(self, request: HttpRequest) -> Json:
        self._logins.log_out(request)
        return {}

    async def _session(self, request: HttpRequest) -> Json:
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
                "start_namespace": session.topology.start_namespace(),
                "cluster_id": session.cluster_id,
                "node": session.topology.node_id,
                "read_only": self._policy.mode == "view",
                "exposure": self._policy.exposure(self._broker.auth.required),
            }


def _route(routes: Routes, method: bytes, path: str) -> tuple[Endpoint, list[str]]:
    """Return the endpoint, and the path's value for each `{placeholder}` of its route. Raises Refusal."""
    segments = path.removeprefix(PREFIX).split("/")
    for route, endpoints in routes.items():
        parts = route.split("/")
        if len(parts) != len(segments) or "" in segments:
            continue
        pairs = list(zip(parts, segments, strict=True))
        if all(part == segment or part.startswith("{") for part, segment in pairs):
            endpoint = endpoints.get("GET" if method == b"HEAD" else method.decode())
            if endpoint is None:
                raise method_not_allowed(method, list(endpoints))
            return endpoint, [_name(segment) for part, segment in pairs if part.startswith("{")]
    raise Refusal(404, "not_found", f"there is no endpoint {path:.300}; {PREFIX}openapi.json lists them")


def _name(segment: str) -> str:
    """Decode a name in a path.

    Browsers drop the segments "." and "..", even if percent-encoded, so a client writes them as "=." and "=..".
    """
    return segment[1:] if segment in ("=.", "=..") else unquote(segment, errors="strict")


def _refusal(error: PlaitError) -> Refusal:
    status = next((STATUSES[kind] for kind in type(error).__mro__ if kind in STATUSES), 400)
    # Only Bearer is offered, because a browser answers Basic with its own dialog and then caches the password.
    headers = 'WWW-Authenticate: Bearer realm="plait"\r\n' if status == 401 else ""
    if error.retry_after_s:
        headers += f"Retry-After: {math.ceil(error.retry_after_s)}\r\n"
    return Refusal(status, error.code, error.message, headers)
