"""Policies and operator policies."""

from __future__ import annotations

from gateways.amqp.management.call import Call, Json, Status, not_found, one, stored
from gateways.amqp.management.listing import listing
from gateways.amqp.scope import Scope
from node.broker import Policy
from plait.rabbitmq_definitions import Policy as PolicyDefinition

OPERATOR_COMPONENT = "operator_policy"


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
    scope, policy = await call.scope(vhost), call.body(PolicyDefinition, name=name)
    return stored(await store(scope, policy, policy.definition, operator))


async def store(scope: Scope, policy: PolicyDefinition, definition: Json, operator: bool) -> bool:
    """Return whether the policy is new."""
    wanted = Policy(policy.name, policy.pattern, policy.apply_to, policy.priority, definition, operator)
    return await scope.broker.policies.put(wanted).wait()


async def delete(call: Call, vhost: str, name: str, *, operator: bool) -> None:
    if not await (await call.scope(vhost)).broker.policies.delete(name, operator).wait():
        raise not_found()


async def parameters(call: Call, component: str = OPERATOR_COMPONENT, vhost: str | None = None) -> list[Json]:
    """Operator policies are the only runtime parameters."""
    found = await find_all(call, vhost, True) if component == OPERATOR_COMPONENT else []
    return [
        {"vhost": each.pop("vhost"), "component": component, "name": each.pop("name"), "value": each}
        for each in found
    ]


def _row(scope: Scope, policy: Policy) -> Json:
    return {
        "vhost": scope.virtual_host,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": policy.definition,
        "priority": policy.priority,
    }
