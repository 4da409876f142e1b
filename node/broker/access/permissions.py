"""Grants and namespace registration."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import trio

from cluster.auth.patterns import join_rules, split_rules
from cluster.auth.users import Permissions
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.definition_commands import (
    ClearPermissions,
    CreateVirtualHost,
    DeleteVirtualHost,
    SetPermissions,
)
from cluster.model.names import check_namespace
from node.broker.access.control import RIGHTS
from node.broker.access.namespace import ESCAPE
from node.broker.requests import spawn_request
from node.metadata.service import Metadata
from plait.wire.errors import BadRequest, InUse, NameInvalid, NotFound
from plait.wire.reply_queues import REPLY_PREFIX
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks

NAMES_SHOWN = 5
"""Maximum names that an error lists."""
ADOPTED_LISTED = 100
"""Maximum adopted names in a response, so that it fits in a frame header."""


@dataclass(frozen=True, slots=True)
class Grant:
    """Patterns for each right in one namespace; "" is the default namespace."""

    namespace: str
    read: Sequence[str]
    write: Sequence[str]
    configure: Sequence[str]


@dataclass(frozen=True, slots=True)
class UserPermissions:
    name: str
    administrator: bool
    permissions: list[Grant]


@dataclass(frozen=True, slots=True)
class NamespaceInfo:
    name: str
    queues: int
    topics: int


class PermissionAdmin:
    """Changes permissions and the registered namespaces (`Broker.permissions`)."""

    def __init__(self, metadata: Metadata, tasks: Tasks) -> None:
        self._metadata = metadata
        self._tasks = tasks
        self._changing = trio.Lock()  # a change reads the patterns and then replaces them

    def grants_of(self, user: str) -> list[Grant]:
        """Return a user's permissions from the local catalogue."""
        definitions = self._metadata.catalogue.definitions
        return [
            Grant(definitions.hosts.find(host).namespace, *(split_rules(getattr(each, right)) for right in RIGHTS))
            for host, each in definitions.users.permissions_of(user).items()
        ]

    def grant(self, user: str, grant: Grant) -> Promise[list[Grant]]:
        """Add patterns, registering the namespace if that adopts nothing. Return all the user's permissions."""
        return spawn_request(self._tasks, "grant", self._grant(user, grant))

    def revoke(self, user: str, grant: Grant) -> Promise[list[Grant]]:
        """Remove patterns, or all in the namespace if none is given. Return the user's remaining permissions."""
        return spawn_request(self._tasks, "revoke", self._revoke(user, grant))

    def namespaces(self) -> Promise[list[NamespaceInfo]]:
        return spawn_request(self._tasks, "namespaces", self._namespaces())

    def create_namespace(self, name: str, adopt: bool) -> Promise[list[str]]:
        """Register a namespace and return the first keys that it adopts. Rejects with InUse unless `adopt`."""
        return spawn_request(self._tasks, "create namespace", self._create_namespace(name, adopt))

    def delete_namespace(self, name: str) -> Promise[None]:
        """Delete an empty namespace and all permissions in it. Rejects with NotFound or InUse."""
        return spawn_request(self._tasks, "delete namespace", self._delete_namespace(name))

    async def _grant(self, user: str, grant: Grant) -> list[Grant]:
        if not join_rules([*grant.read, *grant.write, *grant.configure]):
            raise BadRequest("a grant needs a read, write or configure pattern, such as '*'; nothing was changed")
        async with self._changing:
            await self._find_user(user)
            if grant.namespace:
                await self._create_namespace(grant.namespace, False)
            host, held = self._held(user, grant.namespace)
            rules: dict[str, list[str]] = {right: [*held[right], *getattr(grant, right)] for right in RIGHTS}
            return await self._store(user, host, rules)

    async def _revoke(self, user: str, grant: Grant) -> list[Grant]:
        async with self._changing:
            await self._find_user(user)
            host, held = self._held(user, grant.namespace)
            if not (grant.read or grant.write or grant.configure):
                return await self._store(user, host, {right: [] for right in RIGHTS})
            for right in RIGHTS:
                for rule in dict.fromkeys(getattr(grant, right)):
                    if rule not in held[right]:
                        raise NotFound(
                            f"user {user!r} has no {right} pattern {rule!r:.100} in this namespace, only "
                            f"{held[right]}; nothing was changed: revoke a pattern exactly as it was granted"
                        )
                    held[right].remove(rule)
            return await self._store(user, host, held)

    async def _find_user(self, user: str) -> None:
        await self._metadata.read_barrier()
        if self._metadata.catalogue.definitions.users.get(user) is None:
            raise NotFound(f"there is no user {user!r:.300}; nothing was changed: create the user first")

    def _held(self, user: str, namespace: str) -> tuple[str, dict[str, list[str]]]:
        host = self._host(namespace).name
        held = self._metadata.catalogue.definitions.users.permissions(user, host) or Permissions("", "", "")
        return host, {right: split_rules(getattr(held, right)) for right in RIGHTS}

    async def _store(self, user: str, host: str, rules: dict[str, list[str]]) -> list[Grant]:
        configure, write, read = (join_rules(rules[right]) for right in ("configure", "write", "read"))
        if configure or write or read:
            await self._metadata.submit_nowait(SetPermissions(host, user, configure, write, read, 0)).wait()
        else:
            await self._metadata.submit_nowait(ClearPermissions(host, user, 0)).wait()
        return self.grants_of(user)

    async def _namespaces(self) -> list[NamespaceInfo]:
        await self._metadata.read_barrier()
        catalogue = self._metadata.catalogue
        counts = Counter(
            (each.name.partition(".")[0], each.kind) for each in catalogue.topics() if "." in each.name
        )
        names = sorted(host.namespace for host in catalogue.definitions.hosts.all() if host.namespace)
        return [NamespaceInfo(name, counts[name, "queue"], counts[name, "topic"]) for name in names]

    async def _create_namespace(self, name: str, adopt: bool) -> list[str]:
        if not check_namespace(name) or f"{name}." == REPLY_PREFIX:
            raise NameInvalid(f"namespace {name!r} is reserved; choose another one")
        await self._metadata.read_barrier()
        if self._metadata.catalogue.definitions.hosts.of_namespace(name) is not None:
            return []
        adopted = self._adoptable(f"{name}.")
        if adopted and not adopt:
            raise InUse(
                f"namespace {name!r} would take {_listing(adopted)} from the default namespace; nothing was "
                f"changed: choose another name, or run `plait namespace create {name} --adopt`"
            )
        await self._metadata.submit_nowait(CreateVirtualHost(name, name, 0)).wait()
        return self._adoptable(f"{name}.")[:ADOPTED_LISTED]

    async def _delete_namespace(self, name: str) -> None:
        await self._metadata.read_barrier()
        host = self._host(name)
        if keys := self._keys(f"{name}.") + self._keys(f"{ESCAPE}{name}.") if name else []:
            raise InUse(f"namespace {name!r} was not deleted: delete {_listing(keys)} first")
        await self._metadata.submit_nowait(DeleteVirtualHost(host.name, 0)).wait()

    def _host(self, namespace: str) -> VirtualHost:
        host = self._metadata.catalogue.definitions.hosts.of_namespace(namespace)
        if host is None:
            raise NotFound(f"there is no namespace {namespace!r:.100}; nothing was changed")
        return host

    def _adoptable(self, prefix: str) -> list[str]:
        """Include dead-letter targets that do not exist yet, since their sources would write to the namespace."""
        catalogue = self._metadata.catalogue
        keys = set()
        for topic in catalogue.topics():
            shared = catalogue.subscriptions.of_topic(topic.topic_id).values()
            keys |= {topic.name, topic.settings.dead_letter, *(each.settings.dead_letter for each in shared)}
        return sorted(key for key in keys if key and key.startswith(prefix))

    def _keys(self, prefix: str) -> list[str]:
        return sorted(each.name for each in self._metadata.catalogue.topics() if each.name.startswith(prefix))


def _listing(keys: list[str]) -> str:
    more = len(keys) - NAMES_SHOWN
    return ", ".join(map(repr, keys[:NAMES_SHOWN])) + (f" and {more:,} more" if more > 0 else "")
