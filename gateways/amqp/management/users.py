"""The users and permissions endpoints of RabbitMQ's management API. A virtual host is a Plait namespace."""

from __future__ import annotations

from contextlib import suppress

from msgspec import Struct

from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.patterns import expression_of
from gateways.amqp.management.call import Call, Json, Status, first_or_404, not_found, stored
from gateways.amqp.management.listing import listing
from gateways.common.rabbitmq import accounts
from node.broker import Grant
from node.broker.auth.permissions import UserPermissions
from plait.wire.errors import BadRequest, NotFound
from plait.wire.rabbitmq_definitions import Permission, User


class Expressions(Struct):
    configure: str
    write: str
    read: str


class Tags(Struct):
    tags: object = None


class Names(Struct):
    users: list[str]


async def whoami(call: Call) -> Json:
    # `call.around` holds this node's broker and listeners. `call.cluster` is a session with the caller's rights.
    access = call.around.broker.access
    user = access.catalogue.definitions.users.get(call.user) if access.enforced() else None
    # While authentication is off, every client is an administrator.
    return {"name": call.user, "tags": list(user.tags) if user else [ADMINISTRATOR]}


async def find_all(call: Call) -> list[UserPermissions]:
    call.require_administrator()
    return sorted(await call.cluster.users.names().wait(), key=lambda user: user.name)


async def search(call: Call) -> object:
    return await listing(call, [*map(row, await find_all(call))])


async def without_permissions(call: Call) -> object:
    return await listing(call, [row(user) for user in await find_all(call) if not user.permissions])


async def describe(call: Call, name: str) -> Json:
    if _is_caller_without_auth(call, name):
        return await whoami(call) | {"limits": {}}
    return row(await _find(call, name))


async def put(call: Call, name: str) -> Status:
    call.require_administrator()
    if call.body(Tags).tags is None:
        raise BadRequest("tags_not_present")
    return stored(await accounts.put_user(call.cluster, call.body(User, name=name)))


async def delete(call: Call, name: str) -> None:
    await _find(call, name)  # raises unless the caller is an administrator and the user exists
    await call.cluster.users.delete(name).wait()


async def delete_several(call: Call) -> None:
    call.require_administrator()
    for name in call.body(Names).users:
        with suppress(NotFound):
            await call.cluster.users.delete(name).wait()


def row(user: UserPermissions) -> Json:
    return {"name": user.name, "tags": user.tags, "limits": {}}


async def _find(call: Call, name: str) -> UserPermissions:
    return first_or_404([user for user in await find_all(call) if user.name == name])


def _is_caller_without_auth(call: Call, user: str) -> bool:
    """Return whether `user` is the caller's own name while authentication is off.

    The API pretends that this user exists and has every right, because setup scripts grant rights to guest.
    """
    return user == call.user and not call.around.broker.auth.required


# Permissions


def permission_rows(call: Call, users: list[UserPermissions], vhost: str | None = None) -> list[Json]:
    """List the users' permissions in one virtual host, or in all."""
    found = None if vhost is None else call.cluster.vhosts.named(vhost)
    if vhost is not None and found is None:
        return []
    rows = []
    for user in users:
        for grant in user.permissions:
            if found is None or grant.namespace == found.namespace:
                expressions = {right: expression_of(getattr(grant, right)) for right in accounts.RIGHTS}
                rows.append({"user": user.name, "vhost": vhost or call.vhost_of(grant.namespace), **expressions})
    return rows


async def search_permissions(call: Call, vhost: str | None = None) -> object:
    all_users = await find_all(call)
    if vhost is not None and not await call.find_vhost(vhost):
        raise not_found()
    return await listing(call, permission_rows(call, all_users, vhost))


async def permissions_of_user(call: Call, name: str) -> object:
    return await listing(call, permission_rows(call, [await _find(call, name)]))


async def describe_permission(call: Call, vhost: str, user: str) -> Json:
    if _is_caller_without_auth(call, user) and await call.find_vhost(vhost):
        return {"user": user, "vhost": vhost} | dict.fromkeys(accounts.RIGHTS, ".*")
    return first_or_404(permission_rows(call, [await _find(call, user)], vhost))


async def put_permission(call: Call, vhost: str, user: str) -> Status:
    call.require_administrator()
    call.body(Expressions)  # all three are required
    if _is_caller_without_auth(call, user) and await call.find_vhost(vhost):
        return stored(created=False)
    with suppress(NotFound):  # a missing user, like a missing virtual host, leads to the error below
        await call.cluster.topology.refresh().wait()
        found = call.cluster.vhosts.named(vhost)
        if found:
            wanted = accounts.grant_of(call.cluster, found.namespace, call.body(Permission, user=user))
            return stored(await call.cluster.permissions.replace(user, wanted).wait())
    raise BadRequest("vhost_or_user_not_found")


async def delete_permission(call: Call, vhost: str, user: str) -> None:
    await describe_permission(call, vhost, user)  # raises 404 if there is nothing to delete
    if _is_caller_without_auth(call, user):
        raise BadRequest("authentication is off, so every client may do everything; turn it on to revoke rights")
    found = await call.require_vhost(vhost)
    # Revoke all of the user's rights in the namespace. The grant only names the namespace, so it has no patterns.
    in_namespace = Grant(found.namespace, (), (), ())
    await call.cluster.permissions.revoke(user, in_namespace, everything=True).wait()
