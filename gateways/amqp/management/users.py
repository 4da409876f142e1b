"""Users and permissions."""

from __future__ import annotations

from contextlib import suppress

from msgspec import Struct

from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.patterns import expression_of
from gateways.amqp.management.call import ROOT, Call, Json, Status, not_found, one, stored
from gateways.amqp.management.listing import listing
from node.broker import Grant
from node.broker.auth.permissions import UserPermissions
from plait.rabbitmq_definitions import Permission, User
from plait.wire.errors import BadRequest, NotFound


class Expressions(Struct):
    configure: str
    write: str
    read: str


class Names(Struct):
    users: list[str]


async def whoami(call: Call) -> Json:
    access = call.around.broker.access
    found = access.catalogue.definitions.users.get(call.user) if access.enforced() else None
    return {"name": call.user, "tags": list(found.tags) if found else [ADMINISTRATOR]}


async def find_all(call: Call) -> list[UserPermissions]:
    call.require_administrator()
    return sorted(await call.cluster.users.names().wait(), key=lambda each: each.name)


async def search(call: Call) -> object:
    return await listing(call, [*map(row, await find_all(call))])


async def without_permissions(call: Call) -> object:
    return await listing(call, [row(each) for each in await find_all(call) if not each.permissions])


async def describe(call: Call, name: str) -> Json:
    if _is_unchecked(call, name):
        return await whoami(call) | {"limits": {}}
    return row(await _find(call, name))


async def put(call: Call, name: str) -> Status:
    call.require_administrator()
    if call.body(Json).get("tags") is None:
        raise BadRequest("tags_not_present")
    return stored(await store(call, call.body(User, name=name)))


async def store(call: Call, user: User) -> bool:
    """Return whether the user is new. Without a password or a hash, an existing password is kept."""
    is_hashed = user.password_hash is not None and not user.password
    hashed = (user.hashing_algorithm or "", user.password_hash or "") if is_hashed else None
    password = None if is_hashed else user.password
    return await call.cluster.users.put(
        user.name, password=password, rabbitmq_hash=hashed, tags=user.tag_list
    ).wait()


async def delete(call: Call, name: str) -> None:
    await _find(call, name)
    await call.cluster.users.delete(name).wait()


async def delete_several(call: Call) -> None:
    call.require_administrator()
    for name in call.body(Names).users:
        with suppress(NotFound):
            await call.cluster.users.delete(name).wait()


def row(user: UserPermissions) -> Json:
    return {"name": user.name, "tags": user.tags, "limits": {}}


async def _find(call: Call, name: str) -> UserPermissions:
    return one([each for each in await find_all(call) if each.name == name])


def _is_unchecked(call: Call, user: str) -> bool:
    """Return whether a name is the caller's while authentication is off. Setup scripts grant rights to guest."""
    return user == call.user and not call.around.broker.auth.required


# Permissions


def permission_rows(users: list[UserPermissions], vhost: str | None = None) -> list[Json]:
    return [
        {"user": user.name, "vhost": vhost or grant.namespace or ROOT}
        | {right: expression_of(getattr(grant, right)) for right in Expressions.__struct_fields__}
        for user in users
        for grant in user.permissions
        if vhost is None or grant.namespace == vhost.removeprefix(ROOT)
    ]


async def search_permissions(call: Call, vhost: str | None = None) -> object:
    found = await find_all(call)
    if vhost is not None and not await call.vhost_exists(vhost):
        raise not_found()
    return await listing(call, permission_rows(found, vhost))


async def permissions_of_user(call: Call, name: str) -> object:
    return await listing(call, permission_rows([await _find(call, name)]))


async def describe_permission(call: Call, vhost: str, user: str) -> Json:
    if _is_unchecked(call, user) and await call.vhost_exists(vhost):
        return {"user": user, "vhost": vhost} | dict.fromkeys(Expressions.__struct_fields__, ".*")
    return one(permission_rows([await _find(call, user)], vhost))


async def put_permission(call: Call, vhost: str, user: str) -> Status:
    call.require_administrator()
    call.body(Expressions)  # all three are required
    if _is_unchecked(call, user) and await call.vhost_exists(vhost):
        return stored(False)
    return stored(await grant(call, vhost, call.body(Permission, user=user)))


async def grant(call: Call, vhost: str, permission: Permission) -> bool:
    """Replace a user's permissions in a virtual host, and return whether it had none."""
    wanted = Grant(vhost.removeprefix(ROOT), **permission.patterns())
    try:
        return await call.cluster.permissions.replace(permission.user, wanted).wait()
    except NotFound:
        raise BadRequest("vhost_or_user_not_found") from None


async def delete_permission(call: Call, vhost: str, user: str) -> None:
    await describe_permission(call, vhost, user)
    if _is_unchecked(call, user):
        raise BadRequest("authentication is off, so every client may do everything; turn it on to revoke rights")
    await call.cluster.permissions.revoke(user, Grant(vhost.removeprefix(ROOT), (), (), ()), True).wait()
