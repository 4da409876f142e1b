"""Exchanges, bindings and policies."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from cluster.exchanges.table import TYPES
from cluster.policies.policy import APPLY_TO, Policy
from gateways.definitions.values import parse_units
from gateways.http.api.call import Call, Json, Params, fields_of, to_json
from gateways.http.api.destinations import Name
from gateways.http.api.listing import page_of
from gateways.http.api.settings_schema import PolicyDefinition
from node.broker.access.denials import Denials
from node.broker.admin.previews import Preview
from node.broker.exchanges.admin import BindingInfo, ExchangeInfo
from plait.wire.errors import NotFound

Arguments = Annotated[Json, Meta(description='A JSON object, as in AMQP, such as {"x-match": "any"}.')]


class CreateExchange(Params, frozen=True):
    name: Name
    type: Annotated[str, Meta(extra_json_schema={"enum": [*TYPES]})] = "direct"
    durable: bool = True
    auto_delete: Annotated[bool, Meta(description="Delete the exchange when its last binding is removed.")] = False
    internal: Annotated[bool, Meta(description="Accept messages only from other exchanges.")] = False
    arguments: Annotated[Json, Meta(description='Such as {"alternate-exchange": "unrouted"}.')] = {}  # noqa: RUF012


class Binding(Params, frozen=True):
    source: Annotated[Name, Meta(description="The exchange to route from.")]
    destination: Name
    to: Annotated[Literal["queue", "exchange"], Meta(description="A topic counts as a queue.")] = "queue"
    routing_key: str = ""
    arguments: Arguments = {}  # noqa: RUF012 - msgspec copies it


class BindingTo(BindingInfo, frozen=True, kw_only=True):
    namespace: str


class Bindings(Struct, frozen=True):
    """To add a binding from the queue's or topic's own namespace, use `namespace` and `destination`."""

    bindings: list[BindingTo]
    unbind_denied: list[str]  # for each binding, why the user may not remove it, or ""
    namespace: str
    destination: str


class PolicyKind(Params, frozen=True):
    operator: bool = False


class SetPolicy(Params, frozen=True, kw_only=True):
    name: Name
    pattern: Annotated[str, Meta(description="A regular expression that is searched for in names.")]
    apply_to: Annotated[str, Meta(extra_json_schema={"enum": [*APPLY_TO]})] = "all"
    priority: Annotated[int, Meta(description="Of the policies that match, the highest applies.")] = 0
    operator: Annotated[bool, Meta(description="An operator policy also caps other policies.")] = False
    definition: PolicyDefinition


async def create_exchange(call: Call) -> Json:
    await call.broker.exchanges.declare(ExchangeInfo(**fields_of(call.body(CreateExchange)))).wait()
    return {}


async def delete_exchange(call: Call, name: str) -> Json:
    await call.broker.exchanges.describe(name).wait()  # deleting a missing one would succeed, as in AMQP
    await call.broker.exchanges.delete(name).wait()
    return {}


async def bind(call: Call) -> Json:
    await call.broker.exchanges.bind(BindingInfo(**fields_of(call.body(Binding)))).wait()
    return {}


async def unbind(call: Call) -> Json:
    await call.broker.exchanges.unbind(stored_binding(call)).wait()
    return {}


def stored_binding(call: Call) -> BindingInfo:
    """Return the binding that the body names. JSON cannot hold every AMQP value, so compare the JSON forms."""
    # Prefer an exact match. Otherwise remove the first stored binding whose JSON form equals the request's.
    given = BindingInfo(**fields_of(call.body(Binding)))
    stored = call.broker.exchanges.find_bindings(given.source, given.to, given.destination)
    shown_alike = [binding for binding in stored if to_json(binding) == to_json(given)]
    return shown_alike[0] if shown_alike and given not in shown_alike else given


async def bindings_to(call: Call, name: str, *, kind: str) -> Bindings:
    await call.find(kind, name)
    names = call.broker.names
    namespace, own_name = (names.name, name) if names.name else names.owner(name)
    # A full name such as shop.orders has bindings from the exchanges of shop, and maybe of the default namespace.
    destinations = {namespace: own_name if namespace else name, names.name: name}
    found = Bindings([], [], namespace, destinations[namespace])
    for source_namespace, destination in destinations.items():
        with call.session_in(source_namespace) as session:
            bindings = [*session.exchanges.find_bindings(None, "queue", destination)]
            found.bindings.extend(BindingTo(**fields_of(each), namespace=source_namespace) for each in bindings)
            found.unbind_denied.extend(Denials(session).unbind(bindings))
    return found


async def policies(call: Call) -> Json:
    return await page_of(call, call.broker.policies.list(), call.env.clock.wall_ms())


async def set_policy(call: Call) -> Json:
    # Refuse other users before the body is parsed. `put` checks the further right for an operator policy.
    call.broker.policies.require_manager(operator=False)
    await call.broker.policies.put(_policy(call)).wait()
    return {}


async def delete_policy(call: Call, name: str) -> Json:
    operator = call.query(PolicyKind).operator
    if not await call.broker.policies.delete(name, operator).wait():
        raise NotFound(f"there is no {'operator policy' if operator else 'policy'} {name!r:.300}")
    return {}


async def preview_policy(call: Call) -> Preview:
    call.broker.policies.require_manager(operator=False)
    changes = await call.broker.policies.changes(_policy(call))
    return await call.broker.previews.of_changes(changes)


async def preview_deletion(call: Call, name: str) -> Preview:
    changes = await call.broker.policies.changes(deleted=(name, call.query(PolicyKind).operator))
    return await call.broker.previews.of_changes(changes)


def _policy(call: Call) -> Policy:
    request = call.body(SetPolicy)
    return Policy(**fields_of(request) | {"definition": parse_units(request.definition)})
