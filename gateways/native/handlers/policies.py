"""Handlers for policies."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Policy
from plait.wire.native.requests.policies import DeletePolicy, ListPolicies, SetPolicy


@handles(SetPolicy)
def set_policy(session: Session, request: SetPolicy, _: memoryview) -> None:
    rule = request.pattern, request.apply_to, request.priority, request.definition
    promise = session.broker.policies.put(Policy(request.name, *rule, request.operator))
    warnings = session.broker.topology.rack_warnings(request.definition.get("leader_rack"))
    notes = {"kind": "policy", "name": request.name, "warnings": warnings} if warnings else {}
    session.reply(request.correlation, promise.map(lambda created: {"created": created, **notes}))


@handles(ListPolicies)
def list_policies(session: Session, request: ListPolicies, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.policies.current())


@handles(DeletePolicy)
def delete_policy(session: Session, request: DeletePolicy, _: memoryview) -> None:
    promise = session.broker.policies.delete(request.name, request.operator)
    session.reply(request.correlation, promise.map(lambda deleted: {"deleted": deleted}))
