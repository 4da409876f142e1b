"""Grants and namespace registration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec import Struct

from cluster.auth.patterns import join_rules, split_rules
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.account_commands import ChangePermissions, ChangeRights, SetDefaultNamespace
from cluster.model.definition_commands import (
    ClearPermissions,
    CreateVirtualHost,
    DeleteVirtualHost,
    SetPermissions,
)
from cluster.model.names import check_namespace
from node.broker.service import BrokerService, spawned
from plait.wire.errors import BadRequest, InUse, NameInvalid, NotFound
from plait.wire.names import ESCAPE
from plait.wire.reply_queues import REPLY_PREFIX
from replication.runtime.promise import Promise

NAMES_SHOWN = 5
"""Maximum names that an error lists."""
ADOPTED_LISTED = 100
"""Maximum adopted names in a response, so that it fits in a frame header."""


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


class UserPermissions(Struct, frozen=True, omit_defaults=True):
    name: str
    administrator: bool
    permissions: list[Grant]
    tags: list[str]
    login: str
    """See `UserInfo`."""
    default_namespace: str = ""


class NamespaceInfo(Struct, frozen=True):
    name: str
    queues: int
    topics: int


class PermissionAdmin(BrokerService):
    """Changes permissions and the registered namespaces (`Broker.permissions`)."""

    def grants_of(self, user: str) -> list[Grant]:
        """Return a user's permissions from the local catalogue."""
        definitions = self._catalogue.definitions
        return [
            Grant(
                definitions.hosts.find(host).namespace,
                *map(split_rules, (each.read, each.write, each.configure)),
                *(split_rules(rules) or () for rules in (each.view, each.group, each.create, each.acls)),
            )
            for host, each in definitions.users.permissions_of(user).items()
        ]

    @spawned("grant")
    async def grant(self, user: str, grant: Grant) -> list[Grant]:
        """Add patterns, registering the namespace if that adopts nothing. Return all the user's permissions."""
        if not grant.patterns():
            raise BadRequest("a grant needs a read, write or configure pattern, such as '*'; nothing was changed")
        await self._find_user(user)
        if grant.namespace:
            await self._create_namespace(grant.namespace, False)
        return await self._change(user, grant, remove=False)

    @spawned("set permissions")
    async def replace(self, user: str, grant: Grant) -> bool:
        """Set a user's patterns in a registered namespace in one step. Return whether it had none before."""
        configure, write, read = map(join_rules, (grant.configure, grant.write, grant.read))
        await self._find_user(user)
        host = self._host(grant.namespace).name
        is_new = self._catalogue.definitions.users.permissions(user, host) is None
        await self._metadata.submit_nowait(SetPermissions(host, user, configure, write, read, 0)).wait()
        return is_new

    @spawned("revoke")
    async def revoke(self, user: str, grant: Grant, everything: bool) -> list[Grant]:
        """Remove the given patterns, or `everything` in the namespace. Return the user's remaining permissions."""
        await self._find_user(user)
        if not everything:
            return await self._change(user, grant, remove=True)
        await self._metadata.submit_nowait(ClearPermissions(self._host(grant.namespace).name, user, 0)).wait()
        return self.grants_of(user)

    @spawned("set default namespace")
    async def set_default_namespace(self, user: str, namespace: str) -> None:
        """Register the namespace if that adopts nothing. The user's connections are closed."""
        await self._find_user(user)
        if namespace:
            await self._create_namespace(namespace, False)
        await self._metadata.submit_nowait(SetDefaultNamespace(user, namespace, 0)).wait()

    @spawned("namespaces")
    async def namespaces(self) -> list[NamespaceInfo]:
        await self._metadata.read_barrier()
        catalogue = self._catalogue
        counts = Counter(
            (each.name.partition(".")[0], each.kind) for each in catalogue.topics() if "." in each.name
        )
        names = sorted(host.namespace for host in catalogue.definitions.hosts.all() if host.namespace)
        return [NamespaceInfo(name, counts[name, "queue"], counts[name, "topic"]) for name in names]

    def create_namespace(self, name: str, adopt: bool) -> Promise[list[str]]:
        """Register a namespace and return the first keys that it adopts. Rejects with InUse unless `adopt`."""
        return self._spawn("create namespace", self._create_namespace(name, adopt))

    @spawned("delete namespace")
    async def delete_namespace(self, name: str) -> None:
        """Delete an empty namespace and all permissions in it. Rejects with NotFound or InUse."""
        await self._metadata.read_barrier()
        host = self._host(name)
        if keys := self._keys(f"{name}.") + self._keys(f"{ESCAPE}{name}.") if name else []:
            raise InUse(f"namespace {name!r} was not deleted: delete {_listing(keys)} first")
        if users := [
            each.name for each in self._catalogue.definitions.users.all() if name and each.namespace == name
        ]:
            raise InUse(f"namespace {name!r} was not deleted: it is the default namespace of {_listing(users)}")
        await self._metadata.submit_nowait(DeleteVirtualHost(host.name, 0)).wait()

    async def _find_user(self, user: str) -> None:
        await self._metadata.read_barrier()
        if self._catalogue.definitions.users.get(user) is None:
            raise NotFound(f"there is no user {user!r:.300}; nothing was changed: create the user first")

    async def _change(self, user: str, grant: Grant, remove: bool) -> list[Grant]:
        host, patterns = self._host(grant.namespace).name, grant.patterns()
        command: ChangeRights | ChangePermissions = ChangeRights(host, user, remove, patterns, 0)
        if patterns.keys() <= set(older := ("configure", "write", "read")):  # works below feature level 7
            configure, write, read = (patterns.get(right, "") for right in older)
            command = ChangePermissions(host, user, remove, configure, write, read, 0)
        await self._metadata.submit_nowait(command).wait()
        return self.grants_of(user)

    async def _create_namespace(self, name: str, adopt: bool) -> list[str]:
        if not check_namespace(name) or f"{name}." == REPLY_PREFIX:
            raise NameInvalid(f"namespace {name!r} is reserved; choose another one")
        await self._metadata.read_barrier()
        if self._catalogue.definitions.hosts.of_namespace(name) is not None:
            return []
        adopted = self._adoptable(f"{name}.")
        if adopted and not adopt:
            raise InUse(
                f"namespace {name!r} would take {_listing(adopted)} from the default namespace; nothing was "
                f"changed: choose another name, or run `plait namespace create {name} --adopt`"
            )
        await self._metadata.submit_nowait(CreateVirtualHost(name, name, 0)).wait()
        return self._adoptable(f"{name}.")[:ADOPTED_LISTED]

    def _host(self, namespace: str) -> VirtualHost:
        host = self._catalogue.definitions.hosts.of_namespace(namespace)
        if host is None:
            raise NotFound(f"there is no namespace {namespace!r:.100}; nothing was changed")
        return host

    def _adoptable(self, prefix: str) -> list[str]:
        """Include dead-letter targets that do not exist yet, since their sources would write to the namespace."""
        catalogue = self._catalogue
        keys = set()
        for topic in catalogue.topics():
            shared = catalogue.subscriptions.of_topic(topic.topic_id).values()
            keys |= {topic.name, topic.settings.dead_letter, *(each.settings.dead_letter for each in shared)}
        return sorted(key for key in keys if key and key.startswith(prefix))

    def _keys(self, prefix: str) -> list[str]:
        return sorted(each.name for each in self._catalogue.topics() if each.name.startswith(prefix))


def _listing(keys: list[str]) -> str:
    more = len(keys) - NAMES_SHOWN
    return ", ".join(map(repr, keys[:NAMES_SHOWN])) + (f" and {more:,} more" if more > 0 else "")
