"""Policies and operator policies."""

from __future__ import annotations

from gateways.amqp.management import vhosts
from gateways.amqp.management.call import Call, Json, Status, not_found, one, stored
from gateways.amqp.management.listing import listing
from gateways.amqp.scope import Scope
from node.broker import Policy
from plait.rabbitmq_definitions import OPERATOR_POLICY, VHOST_LIMITS
from plait.rabbitmq_definitions import Policy as PolicyDefinition


async def find_all(call: Call, vhost: str | None, operator: bool) -> list[Json]:
    scopes = await call.scopes(vhost)
    return [
        _row(scope, each) for scope in scopes for each in scope.broker.policies.list() if each.operator == operator
    ]


async def search(call: Call, vhost: str | None = None, *, operator: bool) -> object:
    return await listing(call, await find_all(call, vhost, operator))


async def describe(call: Call, vhost: str, name: str, *, operator: bool) -> Json:
    scope = await call.scope(vhost)
    found = await scope.broker.policies.current().wait()
    return _row(scope, one([each for each in found if (each.name, each.operator) == (name, operator)]))


async def put(call: Call, vhost: str, name: str, *, operator: bool) -> Status:
    policies = (await call.scope(vhost)).broker.policies
    policies.require_manager(operator)
    given = call.body(PolicyDefinition)
    wanted = Policy(name, given.pattern, given.apply_to, given.priority, given.definition, operator)
    return stored(await policies.put(wanted).wait())


async def delete(call: Call, vhost: str, name: str, *, operator: bool) -> None:
    if not await (await call.scope(vhost)).broker.policies.delete(name, operator).wait():
        raise not_found()


async def parameters(call: Call, component: str | None = None, vhost: str | None = None) -> list[Json]:
    """Operator policies and the limits of virtual hosts are the only runtime parameters."""
    found = [
        {"vhost": each.pop("vhost"), "component": OPERATOR_POLICY, "name": each.pop("name"), "value": each}
        for each in await find_all(call, vhost, True)
    ]
    found += [each | {"component": VHOST_LIMITS, "name": "limits"} for each in await vhosts.limits(call, vhost)]
    return [each for each in found if component in (None, each["component"])]


def _row(scope: Scope, policy: Policy) -> Json:
    return {
        "vhost": scope.virtual_host,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": policy.definition,
        "priority": policy.priority,
    }
