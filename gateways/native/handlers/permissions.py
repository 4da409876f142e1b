"""Handlers for permissions and namespaces."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Grant
from plait.wire import Buffer
from plait.wire.native import responses
from plait.wire.native.requests.permissions import (
    ChangeRights,
    CreateNamespace,
    DeleteNamespace,
    ForceDeleteNamespace,
    GrantPermissions,
    ListNamespaces,
    RevokePermissions,
    SetDefaultNamespace,
)


@handles(GrantPermissions, RevokePermissions)
def change(session: Session, request: GrantPermissions, _: memoryview) -> None:
    """Grant or revoke read, write and configure. `change_rights` also handles view, group and create."""
    permissions = session.broker.permissions
    grant = Grant(request.namespace, request.read, request.write, request.configure)
    if isinstance(request, RevokePermissions):
        session.reply(request.correlation, permissions.revoke(request.user, grant, request.everything))
    else:
        session.reply(request.correlation, permissions.grant(request.user, grant))


@handles(ChangeRights)
def change_rights(session: Session, request: ChangeRights, _: memoryview) -> None:
    permissions = session.broker.permissions
    user = request.user
    grant = Grant(
        request.namespace,
        request.read,
        request.write,
        request.configure,
        request.view,
        request.group,
        request.create,
    )
    changed = (
        permissions.revoke(user, grant, everything=False) if request.remove else permissions.grant(user, grant)
    )
    session.reply(request.correlation, changed)


@handles(SetDefaultNamespace)
def set_default_namespace(session: Session, request: SetDefaultNamespace, _: memoryview) -> None:
    promise = session.broker.permissions.set_default_namespace(request.user, request.namespace)
    session.reply_empty(request.correlation, promise)


@handles(CreateNamespace)
def create_namespace(session: Session, request: CreateNamespace, _: memoryview) -> None:
    def encode(adopted: list[str]) -> list[Buffer]:
        return responses.ok(request.correlation, {"adopted": adopted})

    promise = session.broker.permissions.create_namespace(request.name, request.adopt)
    session.reply_with(request.correlation, promise, encode)


@handles(ListNamespaces)
def list_namespaces(session: Session, request: ListNamespaces, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.permissions.namespaces())


@handles(DeleteNamespace, ForceDeleteNamespace)
def delete_namespace(session: Session, request: DeleteNamespace, _: memoryview) -> None:
    force = isinstance(request, ForceDeleteNamespace)
    session.reply_empty(request.correlation, session.broker.permissions.delete_namespace(request.name, force))
