"""Users, their permissions, quotas, and the audit log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from cluster.auth.accounts import ADMINISTRATOR, IMPERSONATOR, MONITORING
from gateways.definitions.values import parse_units
from gateways.http.api.call import Call, Json, Params, fields_of
from gateways.http.api.destinations import Name
from gateways.http.api.listing import page_of
from gateways.http.api.settings_schema import QuotaLimits
from node.broker.access.policies import POLICYMAKER
from node.broker.auth.permissions import Grant, UserPermissions
from plait.wire.errors import AlreadyExists, BadRequest, NotFound
from plait.wire.quotas import KINDS

Password = Annotated[str, Meta(min_length=1, extra_json_schema={"format": "password"})]
TAGS = (ADMINISTRATOR, MONITORING, POLICYMAKER, IMPERSONATOR)
Tags = Annotated[list[str], Meta(description=f"Any of {', '.join(TAGS)}.")]


class CreateUser(Params, frozen=True):
    name: Name
    password: Password
    tags: Tags = []  # noqa: RUF012 - msgspec copies it


class ChangeUser(Params, frozen=True):
    password: Annotated[Password, Meta(description="A new one closes the user's connections.")] | UnsetType = UNSET
    default_namespace: Annotated[str, Meta(description="For clients that name none.")] | UnsetType = UNSET
    tags: Tags | UnsetType = UNSET


class SetPermissions(Params, frozen=True):
    """A pattern matches a whole name. It is a glob such as orders.*, or a regular expression after re:"""

    namespace: Annotated[str, Meta(description="Empty for the default namespace.")] = ""
    read: Annotated[tuple[str, ...], Meta(description="Consume, browse and purge.")] = ()
    write: Annotated[tuple[str, ...], Meta(description="Publish.")] = ()
    configure: Annotated[tuple[str, ...], Meta(description="Create, change and delete.")] = ()
    view: Annotated[tuple[str, ...], Meta(description="See figures and settings, but no messages.")] = ()
    group: Annotated[tuple[str, ...], Meta(description="Reserve these consumer groups for the user.")] = ()
    create: Annotated[tuple[str, ...], Meta(description="Create, but not change or delete.")] = ()
    create_namespace: Annotated[bool, Meta(description="Create the namespace if it does not exist.")] = False


class SetQuotas(Params, frozen=True, kw_only=True):
    kind: Annotated[str, Meta(extra_json_schema={"enum": [*KINDS]})]
    name: Annotated[str, Meta(description="Empty: the default for all users, or the default namespace.")] = ""
    limits: QuotaLimits


async def users(call: Call) -> Json:
    return await page_of(call, [*map(_json, await call.broker.users.names().wait())], call.env.clock.wall_ms())


async def user(call: Call, name: str) -> Json:
    return _json(await _find(call, name))


async def create_user(call: Call) -> Json:
    request = call.body(CreateUser)
    _check_tags(request.tags, held=())
    if any(user.name == request.name for user in await call.broker.users.names().wait()):
        raise AlreadyExists(f"user {request.name!r:.300} exists; choose another name")
    await call.broker.users.put(request.name, password=request.password, tags=request.tags).wait()
    return {}


async def change_user(call: Call, name: str) -> Json:
    request = call.body(ChangeUser)
    # A change of only the password skips `_find`, which needs the right to list users.
    if request.password and request.tags is UNSET and request.default_namespace is UNSET:
        await call.broker.users.set_plain_password(name, request.password)
        return {}
    user = await _find(call, name)
    tags = user.tags if request.tags is UNSET else request.tags
    _check_tags(tags, held=user.tags)
    namespace = None if request.default_namespace is UNSET else request.default_namespace
    await call.broker.users.change(name, password=request.password or None, tags=tags, default_namespace=namespace)
    return {}


def _check_tags(tags: Sequence[str], held: Sequence[str]) -> None:
    """A user that came from RabbitMQ may keep tags that mean nothing here."""
    for tag in tags:
        if tag not in TAGS and tag not in held:
            raise BadRequest(f"there is no tag {tag!r:.100}; nothing was changed: use {', '.join(TAGS)}")


async def delete_user(call: Call, name: str) -> Json:
    await call.broker.users.delete(name).wait()
    return {}


async def disconnect(call: Call, name: str) -> Json:
    await call.broker.users.disconnect(name).wait()
    return {}


async def audit(call: Call) -> Json:
    call.parameters.setdefault("sort", "-time_ms")
    rows = await call.broker.overview.audit().wait()
    missing = (await call.broker.overview.get().wait()).missing_nodes
    searched = "user", "subject", "source", "protocol", "action", "target", "outcome", "details"
    return await page_of(call, rows, call.env.clock.wall_ms(), searched, complete=not missing)


async def set_permissions(call: Call, name: str) -> Json:
    """Replace a user's permissions in one namespace.

    Granting comes before revoking, so that a consumer whom both the old and the new patterns allow stays
    attached.
    """
    wanted = fields_of(call.body(SetPermissions))
    namespace = wanted.pop("namespace")
    may_create = wanted.pop("create_namespace")
    service = call.broker.permissions
    held = (await _find(call, name)).permissions
    old = next((grant for grant in held if grant.namespace == namespace), None)
    wants_any = any(wanted.values())
    if wants_any and not may_create and namespace not in call.broker.topology.namespaces():
        raise NotFound(f"there is no namespace {namespace!r:.100}; nothing was changed: correct or create it")
    if not wants_any and old is None:
        return {"warnings": ["no pattern was given, so nothing was granted"]}
    if wants_any:
        await service.grant(name, Grant(namespace, **wanted)).wait()
    if old is not None:
        unwanted = {}
        for right, patterns in wanted.items():
            unwanted[right] = [pattern for pattern in getattr(old, right) if pattern not in patterns]
        # If no pattern is wanted, remove all of the user's permissions in this namespace.
        if not wants_any or any(unwanted.values()):
            await service.revoke(name, Grant(namespace, **unwanted), everything=not wants_any).wait()
    return {"warnings": []}


async def quotas(call: Call) -> Json:
    return await page_of(
        call, await call.broker.quotas.with_use().wait(), call.env.clock.wall_ms(), ("kind", "name")
    )


async def set_quotas(call: Call) -> Json:
    request = call.body(SetQuotas)
    await call.broker.quotas.change(request.kind, request.name, parse_units(request.limits)).wait()
    return {}


async def _find(call: Call, name: str) -> UserPermissions:
    for user in await call.broker.users.names().wait():
        if user.name == name:
            return user
    raise NotFound(f"there is no user {name!r:.300}")


def _json(user: UserPermissions) -> Json:
    """Include the fields that the native protocol omits while they are empty."""
    return fields_of(user) | {"permissions": [*map(fields_of, user.permissions)]}
