"""Users' permissions in namespaces."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from cluster.auth.acls import DENY, fits_level_7, rules_from_acls
from cluster.auth.patterns import join_rules, split_rules
from cluster.auth.users import EVERYONE
from cluster.model.account_commands import ChangeAcls, ChangePermissions, ChangeRights, SetDefaultNamespace
from cluster.model.definition_commands import (
    ClearPermissions,
    SetPermissions,
)
from node.broker.admin.virtual_hosts import HostAdmin
from node.broker.auth.reserved_groups import effects_on_others
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.wire.errors import BadRequest, NotFound
from replication.runtime.promise import Promise


class Grant(Struct, frozen=True, omit_defaults=True):
    """Patterns for each right in one namespace; "" is the default namespace."""

    namespace: str
    read: Sequence[str]
    write: Sequence[str]
    configure: Sequence[str]
    view: Sequence[str] = ()
    group: Sequence[str] = ()
    create: Sequence[str] = ()
    acls: Sequence[str] = ()

    def patterns(self) -> dict[str, str]:
        """Return the stored form of each right that has rules. Raises BadRequest."""
        return {right: join_rules(rules) for right in GRANTED if (rules := getattr(self, right))}


GRANTED = Grant.__struct_fields__[1:]
AclEditor = Callable[[str, str, str, bool], Promise[Any]]
"""Takes a user or EVERYONE, a right, a rule, and whether to remove it."""


class UserPermissions(Struct, frozen=True, omit_defaults=True):
    name: str
    administrator: bool
    permissions: list[Grant]
    tags: list[str]
    login: str
    """See `UserInfo`."""
    default_namespace: str = ""


class PermissionAdmin(BrokerService):
    """Changes permissions (`Broker.permissions`)."""

    def __init__(self, context: BrokerContext, hosts: HostAdmin) -> None:
        super().__init__(context)
        self._hosts = hosts

    def grants_of(self, user: str) -> list[Grant]:
        """Return a user's permissions from the local catalogue."""
        hosts = self._catalogue.definitions.users.permissions_of(user)
        return [found for host in hosts if (found := self.grant_in(user, host))]

    def grant_in(self, user: str, host: str) -> Grant | None:
        definitions = self._catalogue.definitions
        if (each := definitions.users.permissions(user, host)) is None:
            return None
        return Grant(
            definitions.hosts.find(host).namespace,
            *map(split_rules, (each.read, each.write, each.configure)),
            *(split_rules(rules) or () for rules in (each.view, each.group, each.create, each.acls)),
        )

    @spawned("grant")
    async def grant(self, user: str, grant: Grant) -> list[Grant]:
        """Add patterns, registering the namespace if that adopts nothing. Return all the user's permissions."""
        if not grant.patterns():
            raise BadRequest("a grant needs a read, write or configure pattern, such as '*'; nothing was changed")
        await self._find_user(user)
        if grant.namespace:
            await self._hosts.create_namespace(grant.namespace, False).wait()
        return await self._change(user, grant, remove=False)

    @spawned("set permissions")
    async def replace(self, user: str, grant: Grant) -> bool:
        """Set a user's patterns in a registered namespace in one step. Return whether it had none before."""
        configure, write, read = map(join_rules, (grant.configure, grant.write, grant.read))
        await self._find_user(user)
        host = self._hosts.find(grant.namespace).name
        is_new = self._catalogue.definitions.users.permissions(user, host) is None
        await self._metadata.submit_nowait(SetPermissions(host, user, configure, write, read, 0)).wait()
        return is_new

    @spawned("revoke")
    async def revoke(self, user: str, grant: Grant, everything: bool) -> list[Grant]:
        """Remove the given patterns, or `everything` in the namespace. Return the user's remaining permissions."""
        await self._find_user(user)
        if not everything:
            return await self._change(user, grant, remove=True)
        host = self._hosts.find(grant.namespace).name
        held = self.grant_in(user, host)
        shared = self.grant_in(EVERYONE, host)
        if held and shared and _allow_rules(shared.acls) and len(_allow_rules(held.acls)) < len(held.acls):
            # Its deny rules stay, or it would gain what `User:*` may do.
            return await self._change(user, replace(held, acls=_allow_rules(held.acls)), remove=True)
        await self._metadata.submit_nowait(ClearPermissions(host, user, 0)).wait()
        return self.grants_of(user)

    def effects_on_others(self, user: str, grant: Grant, remove: bool, everything: bool = False) -> list[str]:
        """Describe whom else a grant or a revocation would affect, from the local catalogue."""
        if everything:
            grant = self.grant_in(user, self._catalogue.definitions.hosts.name_of(grant.namespace)) or grant
        rules = [*grant.group, *rules_from_acls(list(grant.acls), "group")]
        return effects_on_others(self._catalogue, grant.namespace, user, rules, remove)

    @spawned("change ACL")
    async def change_acl(self, user: str, namespace: str, acl: str, remove: bool) -> None:
        """Add or remove an ACL of EVERYONE or of a user, who is created if needed."""
        host, rule = self._hosts.find(namespace).name, join_rules([acl])
        command: ChangeAcls | ChangeRights = ChangeAcls(host, user, remove, rule, 0)
        if fits_level_7([acl]) and self._catalogue.accounts.exists(user):
            command = ChangeRights(host, user, remove, {"acls": rule}, 0)
        await self._metadata.submit_nowait(command).wait()

    @spawned("set default namespace")
    async def set_default_namespace(self, user: str, namespace: str) -> None:
        """Register the namespace if that adopts nothing. The user's connections are closed."""
        await self._find_user(user)
        if namespace:
            await self._hosts.create_namespace(namespace, False).wait()
        await self._metadata.submit_nowait(SetDefaultNamespace(user, namespace, 0)).wait()

    async def _find_user(self, user: str) -> None:
        await self._metadata.read_barrier()
        if self._catalogue.definitions.users.get(user) is None:
            raise NotFound(f"there is no user {user!r:.300}; nothing was changed: create the user first")

    async def _change(self, user: str, grant: Grant, remove: bool) -> list[Grant]:
        host, patterns = self._hosts.find(grant.namespace).name, grant.patterns()
        command: ChangeRights | ChangePermissions = ChangeRights(host, user, remove, patterns, 0)
        if patterns.keys() <= set(older := ("configure", "write", "read")):  # works below feature level 7
            configure, write, read = (patterns.get(right, "") for right in older)
            command = ChangePermissions(host, user, remove, configure, write, read, 0)
        await self._metadata.submit_nowait(command).wait()
        return self.grants_of(user)


def _allow_rules(acls: Sequence[str]) -> list[str]:
    return [acl for acl in acls if not acl.startswith(DENY)]
