"""The endpoints of RabbitMQ's management API for policies and operator policies."""

from __future__ import annotations

from gateways.amqp.management import vhosts
from gateways.amqp.management.call import Call, Json, Status, first_or_404, not_found, stored
from gateways.amqp.management.listing import listing
from gateways.amqp.scope import Scope
from node.broker import Policy
from plait.wire.rabbitmq_definitions import OPERATOR_POLICY, VHOST_LIMITS
from plait.wire.rabbitmq_definitions import Policy as PolicyDefinition


async def find_all(call: Call, vhost: str | None, operator: bool) -> list[Json]:
    rows = []
    for scope in await call.scopes(vhost):
        rows += [_row(scope, policy) for policy in scope.broker.policies.list() if policy.operator == operator]
    return rows


async def search(call: Call, vhost: str | None = None, *, operator: bool) -> object:
    return await listing(call, await find_all(call, vhost, operator))


async def describe(call: Call, vhost: str, name: str, *, operator: bool) -> Json:
    scope = await call.scope(vhost)
    policies = await scope.broker.policies.current().wait()
    matching = [policy for policy in policies if policy.name == name and policy.operator == operator]
    return _row(scope, first_or_404(matching))


async def put(call: Call, vhost: str, name: str, *, operator: bool) -> Status:
    policies = (await call.scope(vhost)).broker.policies
    policies.require_manager(operator)
    given = call.body(PolicyDefinition)
    wanted = Policy(name, given.pattern, given.apply_to, given.priority, given.definition, operator)
    return stored(await policies.put(wanted).wait())


async def delete(call: Call, vhost: str, name: str, *, operator: bool) -> None:
    scope = await call.scope(vhost)
    if not await scope.broker.policies.delete(name, operator).wait():
        raise not_found()


async def parameters(call: Call, component: str | None = None, vhost: str | None = None) -> list[Json]:
    """List the runtime parameters. Plait has only operator policies and the limits of virtual hosts."""
    rows = []
    for policy in await find_all(call, vhost, operator=True):
        policy_vhost = policy.pop("vhost")
        name = policy.pop("name")
        rows.append({"vhost": policy_vhost, "component": OPERATOR_POLICY, "name": name, "value": policy})
    for limits in await vhosts.limits(call, vhost):
        rows.append(limits | {"component": VHOST_LIMITS, "name": "limits"})
    return [row for row in rows if component is None or row["component"] == component]


def _row(scope: Scope, policy: Policy) -> Json:
    return {
        "vhost": scope.virtual_host,
        "name": policy.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "definition": policy.definition,
        "priority": policy.priority,
    }
