"""Registers and deletes namespaces, and the virtual hosts that name them (`Broker.hosts`)."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any

from msgspec import Struct

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.definition_commands import CreateVirtualHost, Definition, DeleteVirtualHost, PutVirtualHost
from cluster.model.features import LEVEL_8
from cluster.model.names import check_namespace
from node.broker.admin.declared_queues import DeclaredQueues
from node.broker.overview.collector import ClusterOverview
from node.broker.service import BrokerContext, BrokerService, spawned
from node.coordinator.registry import coordinator_groups
from node.metadata.visibility import CatalogueVisibility
from node.rpc.backup import ListOffsetsRpc
from plait.wire.errors import AlreadyExists, InUse, NameInvalid, NotFound, Unavailable
from plait.wire.names import ESCAPE
from plait.wire.reply_queues import REPLY_PREFIX

NAMES_SHOWN = 5
"""Maximum names that an error lists."""
ADOPTED_LISTED = 100
"""Maximum adopted names in a response, so that it fits in a frame header."""
DELETED_TOGETHER = 100
ATTEMPTS = 5


class NamespaceInfo(Struct, frozen=True, omit_defaults=True):
    name: str
    queues: int
    topics: int
    vhost: str = ""
    """The name of its virtual host, if that differs."""


class HostAdmin(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        visibility: CatalogueVisibility,
        declared: DeclaredQueues,
        overview: ClusterOverview,
    ) -> None:
        super().__init__(context)
        self._hosts = self._catalogue.definitions.hosts
        self._visibility, self._declared, self._overview = visibility, declared, overview

    def find(self, namespace: str) -> VirtualHost:
        host = self._hosts.of_namespace(namespace)
        if host is None or host.state == "deleted":
            named = self._hosts.named(namespace)
            hint = f": that virtual host has the namespace {named.namespace!r}" if named else ""
            raise NotFound(f"there is no namespace {namespace!r:.100}; nothing was changed{hint}")
        return host

    def topics(self, namespace: str) -> list[Topic]:
        return [each for each in self._catalogue.topics() if each.name.startswith(f"{namespace}.")]

    @spawned("namespaces")
    async def namespaces(self) -> list[NamespaceInfo]:
        await self._metadata.read_barrier()
        counts = Counter(
            (each.name.partition(".")[0], each.kind) for each in self._catalogue.topics() if "." in each.name
        )
        names = sorted((each.namespace, each.vhost) for each in self._hosts.all() if each.state != "deleted")
        return [
            NamespaceInfo(name, counts[name, "queue"], counts[name, "topic"], "" if vhost == name else vhost)
            for name, vhost in names
            if name
        ]

    @spawned("create namespace")
    async def create_namespace(self, name: str, adopt: bool) -> list[str]:
        """Register a namespace and return the first keys that it adopts. Rejects with InUse unless `adopt`."""
        _check_registrable(name)
        await self._metadata.read_barrier()
        if (host := self._hosts.of_namespace(name)) is not None and host.state != "deleted":
            return []
        if not adopt and not self._hosts.named(name):
            check_new_namespace(self._catalogue, name)
        await self._submit(CreateVirtualHost(name, name, 0))
        return _adoptable(self._catalogue, f"{name}.")[:ADOPTED_LISTED]

    @spawned("put virtual host")
    async def put(self, vhost: str, fields: Mapping[str, Any], create: bool) -> bool:
        """Change fields of a virtual host, and return whether it had to be created."""
        VirtualHost(vhost, "").changed(fields)
        for attempt in range(ATTEMPTS):
            await self._metadata.read_barrier()
            host = self._hosts.named(vhost)
            if (
                self._catalogue.features < LEVEL_8
                and create
                and fields.get("default_queue_type", "classic") == "classic"
            ):
                if host is None:  # as the other nodes would, without its description and tags
                    await self.create_namespace(vhost.removeprefix("/"), False).wait()
                return host is None
            if host is not None or not create:
                if host is None or host.changed(fields) != host:
                    await self._submit(PutVirtualHost(vhost, "", fields, 0))
                return False
            digest = sha256(f"{vhost}{attempt or ''}".encode()).hexdigest()[:8]
            derived = f"{re.sub('[^A-Za-z0-9_]+', '-', vhost).strip('-')[:31] or 'vhost'}-{digest}"
            for namespace in (vhost.removeprefix("/"), derived):
                with suppress(AlreadyExists, NameInvalid):
                    if await self._is_free(namespace):
                        await self._submit(PutVirtualHost(vhost, namespace, fields, 0))
                        return True
        raise Unavailable(f"no free namespace was found for virtual host {vhost!r}; try again")

    async def check_delete(self, namespace: str) -> VirtualHost:
        """Raise every refusal before anything is deleted: NotFound, NameInvalid or InUse."""
        await self._metadata.read_barrier()
        host, refused = (
            self._hosts.check_delete(self.find(namespace).name),
            f"namespace {namespace!r} was not deleted",
        )
        if host.protected_from_deletion:
            raise InUse(f"{refused}: its virtual host is protected from deletion")
        if users := [each.name for each in self._catalogue.definitions.users.all() if each.namespace == namespace]:
            raise InUse(f"{refused}: it is the default namespace of {_listing(users)}")
        if self._catalogue.features < LEVEL_8 and (escaped := self.topics(ESCAPE + namespace)):
            raise InUse(f"{refused}: delete {_listing([each.name for each in escaped])} first")
        return host

    @spawned("delete namespace")
    async def delete(self, namespace: str, force: bool = False) -> None:
        """Delete a namespace and its definitions. `force` also deletes its queues and closes its connections."""
        host, has_states = await self.check_delete(namespace), self._catalogue.features >= LEVEL_8
        is_needed = has_states and await self._has_groups(f"{ESCAPE}{namespace}.")
        if force:
            if has_states:  # from here on, it gets no new connections or queues
                await self._submit(PutVirtualHost(host.vhost, "", {"state": "closed"}, 0))
            await self._empty(host)
        if keys := [each.name for each in self.topics(namespace)]:
            raise InUse(f"namespace {namespace!r} was not deleted: delete {_listing(keys)} first")
        if is_needed or (has_states and _adoptable(self._catalogue, f"{ESCAPE}{namespace}.")):
            await self._submit(PutVirtualHost(host.vhost, "", {"state": "deleted"}, 0))
        else:
            await self._submit(DeleteVirtualHost(host.name, 0))

    async def _empty(self, host: VirtualHost) -> None:
        for each in await self._overview.connections().wait():
            if each.namespace == host.namespace and each.protocol == "amqp":
                await self._overview.close_connection(each, f"vhost '{host.vhost:.100}' was deleted").wait()
        topics = self.topics(host.namespace)
        for start in range(0, len(topics), DELETED_TOGETHER):
            some = topics[start : start + DELETED_TOGETHER]
            for deleting in [self._declared.delete(topic.name, topic.topic_id, False) for topic in some]:
                await deleting.wait()

    async def _is_free(self, namespace: str) -> bool:
        """Return whether registering a namespace takes nothing from another host. Raises InUse if unclear."""
        _check_registrable(namespace)
        if (host := self._hosts.of_namespace(namespace)) is not None:
            return host.state == "deleted" and not self.topics(namespace)
        keys, origins = _adoptable(self._catalogue, f"{namespace}."), {*map(self._origin, self.topics(namespace))}
        if origins == {namespace}:  # clients have used the host before it was created
            return True
        if origins - {""}:
            raise _would_adopt(namespace, keys)
        return not (keys or self.topics(ESCAPE + namespace) or await self._has_groups(f"{namespace}."))

    def _origin(self, topic: Topic) -> str | None:
        """Return the unregistered namespace that a queue was created in, or None if that is unknown."""
        rules = topic.settings.rules
        if rules.declared_in is not None:
            return rules.declared_in
        by_other_gateway = topic.declared.attributes and not rules.by_amqp
        return "" if by_other_gateway or self._catalogue.accounts.enabled else None

    async def _has_groups(self, prefix: str) -> bool:
        """Return whether offsets or subscriptions have a prefix, so that a change of its owner would hide them."""
        catalogue = self._catalogue
        names = [
            name for each in catalogue.topics("topic") for name in catalogue.subscriptions.of_topic(each.topic_id)
        ]
        for asked in [self._rpc.call(each, ListOffsetsRpc(prefix)) for each in coordinator_groups(catalogue)]:
            names += [each.name for each in await asked.wait()]
        return any(name.startswith(prefix) for name in names)

    async def _submit(self, command: Definition) -> None:
        await self._metadata.submit_nowait(command).wait()
        await self._visibility.wait()


def check_new_namespace(catalogue: Catalogue, name: str) -> None:
    """Raise NameInvalid, or InUse if registering it would take queues from the default namespace."""
    _check_registrable(name)
    if adopted := _adoptable(catalogue, f"{name}."):
        raise _would_adopt(name, adopted)


def _adoptable(catalogue: Catalogue, prefix: str) -> list[str]:
    """Include dead-letter targets that do not exist yet, since their sources would write to the namespace."""
    keys = set()
    for topic in catalogue.topics():
        shared = catalogue.subscriptions.of_topic(topic.topic_id).values()
        keys |= {topic.name, topic.settings.dead_letter, *(each.settings.dead_letter for each in shared)}
    return sorted(key for key in keys if key and key.startswith(prefix))


def _check_registrable(name: str) -> None:
    if not check_namespace(name) or f"{name}." == REPLY_PREFIX:
        raise NameInvalid(f"namespace {name!r} is reserved; choose another one")


def _would_adopt(name: str, keys: list[str]) -> InUse:
    return InUse(
        f"namespace {name!r} would take {_listing(keys)} from the default namespace; nothing was "
        f"changed: choose another name, or run `plait namespace create {name} --adopt`"
    )


def _listing(keys: list[str]) -> str:
    more = len(keys) - NAMES_SHOWN
    return ", ".join(map(repr, sorted(keys)[:NAMES_SHOWN])) + (f" and {more:,} more" if more > 0 else "")
