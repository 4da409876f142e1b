"""What a deletion or a purge would lose."""

from __future__ import annotations

from gateways.definitions.removal import Removals
from gateways.http.api.call import Call, Params
from gateways.http.api.destinations import DeleteSubscription
from gateways.http.api.routing import stored_binding
from node.advice import Advice
from node.broker.admin.losses import Loss, PurgeLoss


class PurgeQuery(Params, frozen=True):
    leased: bool = False


async def of_destination(call: Call, name: str, *, kind: str) -> Loss:
    await call.find(kind, name)
    return await Removals(call.node, call.broker).of_destination(name)


async def of_exchange(call: Call, name: str) -> Loss:
    return await Removals(call.node, call.broker).of_exchange(name)


async def of_binding(call: Call) -> Loss:
    return await Removals(call.node, call.broker).of_binding(stored_binding(call))


async def of_subscription(call: Call, topic: str, name: str) -> Loss:
    kind = call.query(DeleteSubscription).kind
    return await call.broker.previews.of_subscription(topic, name, kind, deletes=True)


async def of_subscription_purge(call: Call, topic: str, name: str) -> Loss:
    return await call.broker.previews.of_subscription(topic, name, "shared", deletes=False)


async def of_purge(call: Call, name: str) -> PurgeLoss:
    return await call.broker.previews.of_purge(name, call.query(PurgeQuery).leased)


async def undo_outlook(call: Call, name: str) -> Advice:
    await call.find("queue", name)
    return await call.broker.backup.undo_outlook(name)
