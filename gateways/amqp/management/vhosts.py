"""Virtual hosts, which are namespaces."""

from __future__ import annotations

from collections import defaultdict

from gateways.amqp.management import connections, queues
from gateways.amqp.management.call import ROOT, Call, Json, Status, not_found, stored
from gateways.amqp.management.listing import listing, selector
from gateways.amqp.management.rates import Figures
from plait.rabbitmq_definitions import VirtualHost
from plait.wire.errors import BadRequest
from replication.runtime.promise import all_of

DELETED_TOGETHER = 100


async def search(call: Call) -> object:
    return await listing(call, await _rows(call, call.vhosts(), None))


async def describe(call: Call, name: str) -> Json:
    await _require(call, name)
    return selector(call)((await _rows(call, [name], name))[0])


async def put(call: Call, name: str) -> Status:
    call.require_administrator()
    if queue_type := call.body(VirtualHost, name=name).queue_type:
        raise BadRequest(f"the default queue type is always classic; declare x-queue-type={queue_type} instead")
    return stored(await create(call, name))


async def create(call: Call, name: str) -> bool:
    """Return whether the virtual host is new."""
    if await call.vhost_exists(name):
        return False
    await call.cluster.permissions.create_namespace(name.removeprefix(ROOT), False).wait()
    return True


async def delete(call: Call, name: str) -> None:
    """Delete a virtual host with everything in it, and close its AMQP connections."""
    await _require(call, name)
    if name == ROOT:
        raise BadRequest(f"the default virtual host {ROOT} cannot be deleted")
    declared = (await call.scope(name)).broker.declared
    await connections.close_all(call, await connections.find_all(call, name), f"vhost '{name}' was deleted")
    found = await queues.find_all(call, name)
    for start in range(0, len(found), DELETED_TOGETHER):
        some = found[start : start + DELETED_TOGETHER]
        await all_of([declared.delete(each.name, each.view.topic_id, False) for each in some]).wait()
    await call.cluster.permissions.delete_namespace(name.removeprefix(ROOT)).wait()


async def _require(call: Call, name: str) -> None:
    call.require_administrator()
    if not await call.vhost_exists(name):
        raise not_found()


async def _rows(call: Call, names: list[str], only: str | None) -> list[Json]:
    figures = await call.rates.figures()
    by_host: defaultdict[str, list[Figures | None]] = defaultdict(list)
    for queue in await queues.find_all(call, only):
        by_host[queue.vhost].append(figures.get(queue.key))
    rows = []
    for name in names:
        messages, stats = queues.totals(by_host[name])
        fixed = {"description": "", "tags": [], "default_queue_type": "classic", "tracing": False}
        rows.append({"name": name, **fixed, **messages, "message_stats": stats})
    return rows
