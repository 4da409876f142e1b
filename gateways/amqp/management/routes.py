"""The table of endpoints, and the translation of errors."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import unquote

from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.management import (
    cluster,
    connections,
    definitions,
    exchanges,
    health,
    messages,
    policies,
    queues,
    users,
    vhosts,
)
from gateways.amqp.management.call import ApiError, Call, not_authorised, not_found
from plait.wire import errors
from plait.wire.errors import PlaitError
from plait.wire.quotas import is_lasting_limit

Handler = Callable[..., Awaitable[object]]
"""Gets the `Call`, then the path segment for each `*` of its route."""
Methods = dict[str, Handler]


def _object(describe: Handler, put: Handler, delete: Handler, **options: object) -> Methods:
    return {
        "GET": partial(describe, **options),
        "PUT": partial(put, **options),
        "DELETE": partial(delete, **options),
    }


def _lists(name: str, search: Handler) -> dict[str, Methods]:
    """Return two routes: NAME lists the items of all virtual hosts, and NAME/VHOST those of one."""
    return {name: {"GET": search}, f"{name}/*": {"GET": search}}


def _bindings(letter: str, to: str) -> dict[str, Methods]:
    """Return the routes of the bindings to a queue or an exchange, which the path marks with the letter q or e."""
    search = partial(exchanges.search_bindings, to=to)
    bind = partial(exchanges.bind, to=to)
    describe = partial(exchanges.describe_binding, to=to)
    unbind = partial(exchanges.unbind, to=to)
    path = f"bindings/*/e/*/{letter}/*"  # the virtual host, the source and the destination
    return {path: {"GET": search, "POST": bind}, f"{path}/*": {"GET": describe, "DELETE": unbind}}


async def _empty_list(call: Call, *names: str) -> list[object]:
    return []


# The first route that matches is used, so "users/bulk-delete" must come before "users/*". A handler that is listed
# for two methods checks the method itself. `_empty_list` serves the lists of things that Plait does not have.
ROUTES: dict[str, Methods] = {
    "overview": {"GET": cluster.overview},
    "cluster-name": {"GET": cluster.name},
    "version": {"GET": cluster.version},
    "nodes": {"GET": cluster.nodes},
    "nodes/*": {"GET": cluster.node},
    "nodes/*/memory": {"GET": cluster.memory},
    "whoami": {"GET": users.whoami},
    "definitions": {"GET": definitions.export, "POST": definitions.load},
    "definitions/*": {"GET": definitions.export, "POST": definitions.load},
    "vhosts": {"GET": vhosts.search},
    "vhosts/*": _object(vhosts.describe, vhosts.put, vhosts.delete),
    "vhosts/*/permissions": {"GET": users.search_permissions},
    "vhosts/*/connections": {"GET": connections.search},
    "vhosts/*/channels": {"GET": connections.search_channels},
    "users": {"GET": users.search},
    "users/without-permissions": {"GET": users.without_permissions},
    "users/bulk-delete": {"POST": users.delete_several},
    "users/*": _object(users.describe, users.put, users.delete),
    "users/*/permissions": {"GET": users.permissions_of_user},
    "permissions": {"GET": users.search_permissions},
    "permissions/*/*": _object(users.describe_permission, users.put_permission, users.delete_permission),
    "queues/detailed": {"GET": queues.search},
    **_lists("queues", queues.search),
    "queues/*/*": _object(queues.describe, queues.put, queues.delete),
    "queues/*/*/contents": {"DELETE": queues.purge},
    "queues/*/*/get": {"POST": messages.get},
    "queues/*/*/bindings": {"GET": partial(exchanges.bindings_to, to="queue")},
    **_lists("exchanges", exchanges.search),
    "exchanges/*/*": _object(exchanges.describe, exchanges.put, exchanges.delete),
    "exchanges/*/*/publish": {"POST": messages.publish},
    "exchanges/*/*/bindings/source": {"GET": exchanges.search_bindings},
    "exchanges/*/*/bindings/destination": {"GET": partial(exchanges.bindings_to, to="exchange")},
    **_lists("bindings", exchanges.search_bindings),
    **_bindings("q", "queue"),
    **_bindings("e", "exchange"),
    "connections": {"GET": connections.search},
    "connections/*": {"GET": connections.describe, "DELETE": connections.close},
    "connections/username/*": {"GET": connections.of_user, "DELETE": connections.close_of_user},
    "connections/*/channels": {"GET": connections.channels_of_connection},
    "channels": {"GET": connections.search_channels},
    "channels/*": {"GET": connections.describe_channel},
    **_lists("consumers", connections.search_consumers),
    **_lists("policies", partial(policies.search, operator=False)),
    "policies/*/*": _object(policies.describe, policies.put, policies.delete, operator=False),
    **_lists("operator-policies", partial(policies.search, operator=True)),
    "operator-policies/*/*": _object(policies.describe, policies.put, policies.delete, operator=True),
    **_lists("parameters", policies.parameters),
    "parameters/*/*": {"GET": policies.parameters},
    "aliveness-test/*": {"GET": health.aliveness},
    "healthchecks/node": {"GET": health.ready},
    **{f"health/checks/{path}": {"GET": check} for path, check in health.CHECKS.items()},
    **_lists("vhost-limits", vhosts.limits),
    "vhost-limits/*/*": {"PUT": vhosts.set_limit, "DELETE": vhosts.set_limit},
    "vhosts/*/deletion/protection": {"POST": vhosts.protect, "DELETE": vhosts.protect},
    "feature-flags": {"GET": cluster.feature_flags},
    "feature-flags/*/enable": {"PUT": cluster.enable_feature_flag},
    **_lists("user-limits", _empty_list),
    **{name: {"GET": _empty_list} for name in ("global-parameters", "deprecated-features", "extensions")},
    "deprecated-features/used": {"GET": _empty_list},
    "topic-permissions": {"GET": _empty_list},
    "users/*/topic-permissions": {"GET": _empty_list},
    "vhosts/*/topic-permissions": {"GET": _empty_list},
}
UNSUPPORTED = {
    "federation": "federation",
    "shovel": "shovels; run them on RabbitMQ, with Plait as the source or destination",
    "stream": "RabbitMQ's stream protocol; consume streams through AMQP 0-9-1",
    "mqtt": "MQTT",
    "stomp": "STOMP",
    "amqp10": "AMQP 1.0",
    "topic-permissions": "topic permissions",
    "user-limits": "limits per user",
    "global-parameters": "global parameters",
}
"""Maps the start of an endpoint's name, or of COMPONENT in parameters/COMPONENT, to a feature that Plait lacks."""
_SPLIT_ROUTES = [(route.split("/"), handlers) for route, handlers in ROUTES.items()]


def find_route(method: str, path: str) -> tuple[Handler, list[str]]:
    """Return the handler and the names in the path, which follows /api/. Raises ApiError or UnicodeError."""
    segments = path.removesuffix("/").split("/")
    # Some tools give the default exchange its empty name, as in exchanges/VHOST//publish.
    if segments[0] == "exchanges" and len(segments) > 2 and not segments[2]:
        segments[2] = exchanges.DEFAULT_ALIAS
    for parts, handlers in _SPLIT_ROUTES:
        if not _matches(parts, segments):
            continue
        handler = handlers.get("GET" if method == "HEAD" else method)
        if handler is None:
            allowed = ", ".join(handlers)
            reason = f"{method} is not allowed: use {allowed}"
            raise ApiError(405, "method_not_allowed", reason, f"Allow: {allowed}\r\n")
        names = [segment for part, segment in zip(parts, segments, strict=True) if part == "*"]
        return handler, [unquote(name, errors="strict") for name in names]
    raise _unknown_path_error(method, segments)


def _matches(route_parts: list[str], segments: list[str]) -> bool:
    if len(route_parts) != len(segments) or "" in segments:
        return False
    return all(part in ("*", segment) for part, segment in zip(route_parts, segments, strict=True))


def _unknown_path_error(method: str, segments: list[str]) -> ApiError:
    """Build the error for a path without a route. It names the feature if Plait is known to lack it."""
    if segments[0] == "parameters":  # parameters/COMPONENT/...
        name = segments[1]
    elif segments[-1] == "sessions":  # only AMQP 1.0 connections have sessions
        name = "amqp10"
    else:
        name = segments[0]
    for prefix, feature in UNSUPPORTED.items():
        if name.startswith(prefix):
            reason = f"Plait does not support {feature}"
            if method in ("PUT", "DELETE"):
                return ApiError(400, "bad_request", reason)
            return ApiError(404, "Object Not Found", reason)
    return not_found()


def translate(error: AmqpError | PlaitError) -> ApiError:
    """Choose RabbitMQ's status. It has none for a temporary failure, which gets 503."""
    if isinstance(error, AmqpError):
        if error.code == Code.ACCESS_REFUSED:
            return not_authorised(error.reason)
        status, name = (404, "not_found") if error.code == Code.NOT_FOUND else (400, "bad_request")
        return ApiError(status, name, error.reason)
    if isinstance(error, errors.AuthenticationFailed | errors.PermissionDenied):
        return not_authorised(error.message)
    if isinstance(error, errors.NotFound):
        return ApiError(404, "not_found", error.message)
    if isinstance(error, errors.InternalError | errors.StorageDamaged):
        return ApiError(500, "internal_server_error", error.message)
    is_temporary = error.retriable or isinstance(error, errors.OutcomeUnknown | errors.StorageFull)
    if is_temporary and not is_lasting_limit(error):
        return ApiError(503, error.code, error.message)
    return ApiError(400, "bad_request", error.message)
