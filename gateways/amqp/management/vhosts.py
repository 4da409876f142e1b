"""Virtual hosts and their limits."""

from __future__ import annotations

from collections import defaultdict

from msgspec import Struct

from gateways.amqp.management import queues
from gateways.amqp.management.call import ApiError, Call, Json, Status, stored
from gateways.amqp.management.listing import listing, selector
from gateways.amqp.management.rates import Figures
from plait.wire.errors import BadRequest
from plait.wire.rabbitmq_definitions import VirtualHost


class Limit(Struct):
    value: int


async def search(call: Call) -> object:
    return await listing(call, await _rows(call, call.vhosts(), None))


async def describe(call: Call, name: str) -> Json:
    await call.require_vhost(name)  # raises 401 or 404
    select = selector(call)
    (row,) = await _rows(call, [name], only=name)
    return select(row)


async def put(call: Call, name: str) -> Status:
    call.require_administrator()
    fields = call.body(VirtualHost, name=name).fields()
    return stored(await call.cluster.vhosts.put(name, fields, create=True).wait())


async def delete(call: Call, name: str) -> None:
    """Delete a virtual host with everything in it, and close its AMQP connections."""
    vhost = await call.require_vhost(name)
    if vhost.amqp_name != name:  # "shop" and "/shop" can name the same virtual host
        raise BadRequest(
            f"{name} is another spelling of the virtual host {vhost.amqp_name}; delete it by that name"
        )
    if vhost.protected_from_deletion:
        reason = f"Refusing to delete virtual host '{name}' because it is protected from deletion"
        raise ApiError(412, "precondition_failed", reason)
    await call.cluster.permissions.delete_namespace(vhost.namespace, force=True).wait()


async def protect(call: Call, name: str) -> None:
    # POST turns the protection from deletion on, and DELETE turns it off.
    await call.require_vhost(name)  # raises 401 or 404
    await call.cluster.vhosts.put(name, {"protected_from_deletion": call.http.method == b"POST"}).wait()


async def limits(call: Call, vhost: str | None = None) -> list[Json]:
    vhosts = call.cluster.vhosts
    scopes = await call.scopes(vhost)
    by_vhost = {}
    for scope in scopes:
        namespace = scope.broker.names.name
        by_vhost[scope.virtual_host] = vhosts.limits(vhosts.of(namespace))
    return [{"vhost": name, "value": value} for name, value in by_vhost.items() if value]


async def set_limit(call: Call, vhost: str, name: str) -> None:
    found = await call.require_vhost(vhost)
    value = call.body(Limit).value if call.http.method == b"PUT" else None  # DELETE removes the limit
    await call.cluster.vhosts.set_limits(found, {name: value})


def declaration(call: Call, name: str) -> Json:
    # A namespace that is not registered as a virtual host is listed too. `of` gives it default settings.
    vhost = call.cluster.vhosts.named(name) or call.cluster.vhosts.of(name)
    fields: Json = {
        "description": vhost.description,
        "tags": vhost.tags,
        "default_queue_type": vhost.default_queue_type,
    }
    protection = {"protected_from_deletion": vhost.protected_from_deletion}
    return {
        "name": name,
        "tracing": vhost.tracing,
        **fields,
        **protection,
        "metadata": fields | (protection if vhost.protected_from_deletion else {}),
    }


async def _rows(call: Call, names: list[str], only: str | None) -> list[Json]:
    """Describe virtual hosts with their queues' totals. With `only`, look up just that vhost's queues."""
    figures = await call.rates.figures()
    by_vhost: defaultdict[str, list[Figures | None]] = defaultdict(list)
    for queue in await queues.find_all(call, only):
        by_vhost[queue.vhost].append(figures.get(queue.key))
    rows = []
    for name in names:
        messages, stats = queues.totals(by_vhost[name])
        rows.append(declaration(call, name) | {**messages, "message_stats": stats})
    return rows
