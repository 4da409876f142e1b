"""Handlers for policies."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Policy
from plait.wire.native.requests.policies import DeletePolicy, ListPolicies, SetPolicy


@handles(SetPolicy)
def set_policy(session: Session, request: SetPolicy, _: memoryview) -> None:
    policy = Policy(
        request.name, request.pattern, request.apply_to, request.priority, request.definition, request.operator
    )
    promise = session.broker.policies.put(policy)
    warnings = session.broker.topology.rack_warnings(request.definition.get("leader_rack"))
    warning_fields = {"kind": "policy", "name": request.name, "warnings": warnings} if warnings else {}
    session.reply(request.correlation, promise.map(lambda created: {"created": created, **warning_fields}))


@handles(ListPolicies)
def list_policies(session: Session, request: ListPolicies, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.policies.current())


@handles(DeletePolicy)
def delete_policy(session: Session, request: DeletePolicy, _: memoryview) -> None:
    promise = session.broker.policies.delete(request.name, request.operator)
    session.reply(request.correlation, promise.map(lambda deleted: {"deleted": deleted}))
