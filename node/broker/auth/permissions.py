"""Grants and revokes users' permissions in namespaces. The caller has checked that it may.

Permissions are stored per virtual host in the catalogue. EVERYONE is Kafka's `User:*`.

A grant also registers its namespace. It fails if that would *adopt* queues: registering "shop" would take the
queue "shop.orders" away from the default namespace.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct, structs

from cluster.auth.acls import DENY, rules_from_acls
from cluster.auth.patterns import join_rules, split_rules
from cluster.auth.users import EVERYONE
from cluster.model.account_commands import ChangeAcls, ChangeRights, SetDefaultNamespace
from cluster.model.definition_commands import (
    ClearPermissions,
    SetPermissions,
)
from node.broker.admin.virtual_hosts import VhostAdmin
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
        patterns = {}
        for right in GRANTED:
            rules = getattr(self, right)
            if rules:
                patterns[right] = join_rules(rules)
        return patterns


GRANTED = Grant.__struct_fields__[1:]
"""The names of the rights: all fields but `namespace`."""
AclEditor = Callable[[str, str, str, bool], Promise[Any]]
"""Takes a user or EVERYONE, a right, a rule, and whether to remove it."""


class UserPermissions(Struct, frozen=True, omit_defaults=True):
    name: str
    administrator: bool
    permissions: list[Grant]
    tags: list[str]
    login: str
    """How the password is stored: "scram", "imported" or "none"."""
    default_namespace: str = ""


class PermissionAdmin(BrokerService):
    """Changes permissions (`Broker.permissions`)."""

    def __init__(self, context: BrokerContext, vhosts: VhostAdmin) -> None:
        super().__init__(context)
        self._vhosts = vhosts

    def grants_of(self, user: str) -> list[Grant]:
        """Return a user's permissions from the local catalogue."""
        vhosts = self._catalogue.definitions.users.permissions_of(user)
        grants = [self.grant_in(user, vhost) for vhost in vhosts]
        return [grant for grant in grants if grant is not None]

    def grant_in(self, user: str, vhost: str) -> Grant | None:
        definitions = self._catalogue.definitions
        stored = definitions.users.permissions(user, vhost)
        if stored is None:
            return None
        return Grant(
            definitions.vhosts.find(vhost).namespace,
            read=split_rules(stored.read),
            write=split_rules(stored.write),
            configure=split_rules(stored.configure),
            # An empty tuple is the default, which responses omit.
            view=split_rules(stored.view) or (),
            group=split_rules(stored.group) or (),
            create=split_rules(stored.create) or (),
            acls=split_rules(stored.acls) or (),
        )

    @spawned("grant")
    async def grant(self, user: str, grant: Grant) -> list[Grant]:
        """Add patterns, registering the namespace if that adopts nothing. Return all the user's permissions."""
        if not grant.patterns():
            raise BadRequest("a grant needs a read, write or configure pattern, such as '*'; nothing was changed")
        await self._find_user(user)
        if grant.namespace:
            await self._vhosts.create_namespace(grant.namespace, adopt=False).wait()
        return await self._change(user, grant, remove=False)

    @spawned("set permissions")
    async def replace(self, user: str, grant: Grant) -> bool:
        """Set a user's patterns in a registered namespace in one step. Return whether it had none before."""
        configure, write, read = map(join_rules, (grant.configure, grant.write, grant.read))
        await self._find_user(user)
        vhost = self._vhosts.find(grant.namespace).name
        is_new = self._catalogue.definitions.users.permissions(user, vhost) is None
        await self._metadata.submit_nowait(SetPermissions(vhost, user, configure, write, read)).wait()
        return is_new

    @spawned("revoke")
    async def revoke(self, user: str, grant: Grant, everything: bool) -> list[Grant]:
        """Remove the given patterns, or `everything` in the namespace. Return the user's remaining permissions."""
        await self._find_user(user)
        if not everything:
            return await self._change(user, grant, remove=True)
        vhost = self._vhosts.find(grant.namespace).name
        held = self.grant_in(user, vhost)
        held_by_everyone = self.grant_in(EVERYONE, vhost)
        everyone_has_rights = held_by_everyone is not None and bool(_allow_rules(held_by_everyone.acls))
        if held and everyone_has_rights and any(acl.startswith(DENY) for acl in held.acls):
            # Remove everything but the user's deny rules. Without them, it would gain what `User:*` may do.
            to_remove = structs.replace(held, acls=_allow_rules(held.acls))
            return await self._change(user, to_remove, remove=True)
        await self._metadata.submit_nowait(ClearPermissions(vhost, user)).wait()
        return self.grants_of(user)

    def effects_on_others(self, user: str, grant: Grant, remove: bool, everything: bool = False) -> list[str]:
        """Describe how the consumer group rules in a grant or a revocation would affect other users."""
        if everything:
            grant = self.grant_in(user, self._catalogue.definitions.vhosts.name_of(grant.namespace)) or grant
        rules = [*grant.group, *rules_from_acls(list(grant.acls), "group")]
        return effects_on_others(self._catalogue, grant.namespace, user, rules, remove)

    @spawned("change ACL")
    async def change_acl(self, user: str, namespace: str, acl: str, remove: bool) -> None:
        """Add or remove an ACL of EVERYONE or of a user, who is created if needed."""
        vhost = self._vhosts.find(namespace).name
        await self._metadata.submit_nowait(ChangeAcls(vhost, user, remove, join_rules([acl]))).wait()

    @spawned("set default namespace")
    async def set_default_namespace(self, user: str, namespace: str) -> None:
        """Set a user's default namespace, and register it if needed. This closes the user's connections."""
        await self._find_user(user)
        if namespace:
            await self._vhosts.create_namespace(namespace, adopt=False).wait()
        await self._metadata.submit_nowait(SetDefaultNamespace(user, namespace)).wait()

    async def _find_user(self, user: str) -> None:
        await self._metadata.read_barrier()  # waits until this node's copy of the catalogue is current
        if self._catalogue.definitions.users.get(user) is None:
            raise NotFound(f"there is no user {user!r:.300}; nothing was changed: create the user first")

    async def _change(self, user: str, grant: Grant, remove: bool) -> list[Grant]:
        vhost = self._vhosts.find(grant.namespace).name
        await self._metadata.submit_nowait(ChangeRights(vhost, user, remove, grant.patterns())).wait()
        return self.grants_of(user)


def _allow_rules(acls: Sequence[str]) -> list[str]:
    return [acl for acl in acls if not acl.startswith(DENY)]
