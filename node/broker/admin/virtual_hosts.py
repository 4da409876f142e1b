"""Registers and deletes namespaces, and the virtual hosts that name them (`Broker.vhosts`).

The queue "orders" of the namespace "shop" is stored under the key "shop.orders". So registering a namespace
*adopts* any existing keys with its prefix from the default namespace. Afterwards, the default namespace stores
such names *escaped*, with ESCAPE in front.

Deleting a namespace deletes its queues only with `force`, and only after `check_delete` has passed.

Clients can use a namespace before it is registered. Its keys then look like dotted names of the default namespace.

A virtual host usually has the namespace of the same name. If that name is invalid or taken, it gets a derived one.
A vhost in the state "deleted" remains only so that its escaped names are still recognized.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any

from msgspec import Struct

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.definition_commands import CreateVirtualHost, Definition, DeleteVirtualHost, PutVirtualHost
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
"""Maximum deletions in flight while a namespace is emptied."""
ATTEMPTS = 5
"""How often `put` looks for a free namespace."""


class NamespaceInfo(Struct, frozen=True, omit_defaults=True):
    name: str
    queues: int
    topics: int
    vhost: str = ""
    """The name of its virtual host, if that differs."""


class VhostAdmin(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        visibility: CatalogueVisibility,
        declared: DeclaredQueues,
        overview: ClusterOverview,
        clear_strings: Callable[[str, bool], Awaitable[None]],
    ) -> None:
        super().__init__(context)
        self._vhosts = self._catalogue.definitions.vhosts
        self._visibility = visibility
        self._declared = declared
        self._overview = overview
        self._clear_strings = clear_strings

    def find(self, namespace: str) -> VirtualHost:
        vhost = self._vhosts.of_namespace(namespace)
        if vhost is None or vhost.state == "deleted":
            named = self._vhosts.named(namespace)
            hint = f": that virtual host has the namespace {named.namespace!r}" if named else ""
            raise NotFound(f"there is no namespace {namespace!r:.100}; nothing was changed{hint}")
        return vhost

    def topics(self, namespace: str) -> list[Topic]:
        return [topic for topic in self._catalogue.topics() if topic.name.startswith(f"{namespace}.")]

    @spawned("namespaces")
    async def namespaces(self) -> list[NamespaceInfo]:
        await self._metadata.read_barrier()
        counts: Counter[tuple[str, str]] = Counter()  # by namespace and kind
        for topic in self._catalogue.topics():
            prefix, dot, _ = topic.name.partition(".")
            if dot:
                counts[prefix, topic.kind] += 1
        names = sorted(
            (vhost.namespace, vhost.amqp_name) for vhost in self._vhosts.all() if vhost.state != "deleted"
        )
        return [
            NamespaceInfo(
                name, counts[name, "queue"], counts[name, "topic"], "" if amqp_name == name else amqp_name
            )
            for name, amqp_name in names
            if name  # leaves out the default namespace
        ]

    @spawned("create namespace")
    async def create_namespace(self, name: str, adopt: bool) -> list[str]:
        """Register a namespace, and return up to ADOPTED_LISTED of the keys that it adopts.

        Rejects with InUse if it would adopt any, unless `adopt` allows that.
        """
        _check_registrable(name)
        await self._metadata.read_barrier()
        vhost = self._vhosts.of_namespace(name)
        if vhost is not None and vhost.state != "deleted":
            return []  # it is registered already
        # A virtual host may have this name, but another namespace. The command then fails with AlreadyExists, and
        # an error about adoption must not hide that.
        if not adopt and not self._vhosts.named(name):
            check_new_namespace(self._catalogue, name)
        await self._submit(CreateVirtualHost(name, name))
        return _adoptable(self._catalogue, f"{name}.")[:ADOPTED_LISTED]

    @spawned("put virtual host")
    async def put(self, amqp_name: str, fields: Mapping[str, Any], create: bool) -> bool:
        """Change fields of a virtual host. With `create`, create it if it is missing, and return True if so."""
        VirtualHost(amqp_name, "").changed(fields)  # raises for invalid fields
        for attempt in range(ATTEMPTS):
            await self._metadata.read_barrier()
            vhost = self._vhosts.named(amqp_name)
            if vhost is not None and vhost.changed(fields) == vhost:  # nothing to change
                return False
            must_create = vhost is None and create
            if not must_create:
                # A command without a namespace only updates. If the vhost is missing, it fails with NotFound.
                await self._submit(PutVirtualHost(amqp_name, "", fields))
                return False
            # Create the vhost, with the namespace of its own name if that is free, and otherwise a derived one. If
            # neither works, the next attempt derives another.
            for namespace in (amqp_name.removeprefix("/"), _derived_namespace(amqp_name, attempt)):
                with suppress(AlreadyExists, NameInvalid):
                    if await self._is_free(namespace):
                        await self._submit(PutVirtualHost(amqp_name, namespace, fields))
                        return True
        raise Unavailable(f"no free namespace was found for virtual host {amqp_name!r}; try again")

    async def check_delete(self, namespace: str) -> VirtualHost:
        """Raise every refusal before anything is deleted: NotFound, NameInvalid or InUse."""
        await self._metadata.read_barrier()
        vhost = self._vhosts.check_delete(self.find(namespace).name)
        refused = f"namespace {namespace!r} was not deleted"
        if vhost.protected_from_deletion:
            raise InUse(f"{refused}: its virtual host is protected from deletion")
        users = [user.name for user in self._catalogue.definitions.users.all() if user.namespace == namespace]
        if users:
            raise InUse(f"{refused}: it is the default namespace of {_listing(users)}")
        return vhost

    @spawned("delete namespace")
    async def delete(self, namespace: str, force: bool = False) -> None:
        """Delete a namespace and its definitions. `force` also deletes its data and closes its connections."""
        vhost = await self.check_delete(namespace)
        escaped_prefix = f"{ESCAPE}{namespace}."
        has_escaped_groups = await self._has_groups(escaped_prefix)
        if force:
            # From here on, it gets no new connections or queues.
            await self._submit(PutVirtualHost(vhost.amqp_name, "", {"state": "closed"}))
            await self._empty(vhost)
        keys = [topic.name for topic in self.topics(namespace)]
        if keys:
            raise InUse(f"namespace {namespace!r} was not deleted: delete {_listing(keys)} first")
        await self._clear_strings(namespace, force)  # a later namespace of this name must not find them
        if has_escaped_groups or _adoptable(self._catalogue, escaped_prefix):
            # Escaped names are found only while the namespace is known, so keep its record.
            await self._submit(PutVirtualHost(vhost.amqp_name, "", {"state": "deleted"}))
        else:
            await self._submit(DeleteVirtualHost(vhost.name))

    async def _empty(self, vhost: VirtualHost) -> None:
        """Close a virtual host's AMQP connections, and delete its queues and topics."""
        assert not vhost.protected_from_deletion, "`check_delete` must have passed"
        for connection in await self._overview.connections().wait():
            if connection.namespace == vhost.namespace and connection.protocol == "amqp":
                await self._overview.close_connection(
                    connection, f"vhost '{vhost.amqp_name:.100}' was deleted"
                ).wait()
        topics = self.topics(vhost.namespace)
        for start in range(0, len(topics), DELETED_TOGETHER):
            batch = topics[start : start + DELETED_TOGETHER]
            for deleting in [self._declared.delete(topic.name, topic.topic_id, if_empty=False) for topic in batch]:
                await deleting.wait()

    async def _is_free(self, namespace: str) -> bool:
        """Return whether a new virtual host may have this namespace, without taking another vhost's queues.

        An unregistered namespace "shop" may already have queues, such as "shop.orders". Clients created them as:

        - "orders" in "shop", all of them: the namespace is free, because the queues belong to the new vhost.
        - "shop.orders" in the default namespace, all of them: it is taken.
        - A mix of both, or it is unknown how: this raises InUse.
        """
        _check_registrable(namespace)
        vhost = self._vhosts.of_namespace(namespace)
        if vhost is not None:
            return vhost.state == "deleted" and not self.topics(namespace)
        keys = _adoptable(self._catalogue, f"{namespace}.")
        origins = {self._origin(topic) for topic in self.topics(namespace)}
        if origins == {namespace}:  # clients have used the vhost before it was created
            return True
        all_from_default = all(origin == "" for origin in origins)  # also true if there are no queues
        if not all_from_default:
            raise _would_adopt(namespace, keys)
        # It is free only if the default namespace has no queue, escaped queue or consumer group with the prefix.
        return not (keys or self.topics(ESCAPE + namespace) or await self._has_groups(f"{namespace}."))

    def _origin(self, topic: Topic) -> str | None:
        """Return the namespace in which a client created a queue: "" for the default one, or None if unknown."""
        rules = topic.settings.rules
        if rules.declared_in is not None:
            return rules.declared_in
        # The queue's settings do not say. Assume the default namespace if logins are required, or if a gateway
        # other than AMQP made the queue. `attributes` is set if the client of some gateway declared it.
        by_other_gateway = topic.declared.attributes and not rules.by_amqp
        return "" if by_other_gateway or self._catalogue.accounts.enabled else None

    async def _has_groups(self, prefix: str) -> bool:
        """Return whether the name of any consumer group or subscription has a prefix.

        Registering or forgetting that prefix's namespace would hide such a group from its clients.
        """
        catalogue = self._catalogue
        names: list[str] = []
        for topic in catalogue.topics("topic"):
            names.extend(catalogue.subscriptions.of_topic(topic.topic_id))
        # Each page has the first names that sort after the prefix, so one page is enough to find a match.
        promises = [self._rpc.call(group, ListOffsetsRpc(prefix)) for group in coordinator_groups(catalogue)]
        for promise in promises:
            names += [offsets.name for offsets in await promise.wait()]
        return any(name.startswith(prefix) for name in names)

    async def _submit(self, command: Definition) -> None:
        await self._metadata.submit_nowait(command).wait()
        await self._visibility.wait()


def check_new_namespace(catalogue: Catalogue, name: str) -> None:
    """Raise NameInvalid, or InUse if registering it would take queues from the default namespace."""
    _check_registrable(name)
    adopted = _adoptable(catalogue, f"{name}.")
    if adopted:
        raise _would_adopt(name, adopted)


def _derived_namespace(vhost: str, attempt: int) -> str:
    """Make up a namespace for a virtual host whose own name is taken or invalid. Each attempt gets another."""
    seed = f"{vhost}{attempt}" if attempt else vhost
    digest = sha256(seed.encode()).hexdigest()[:8]
    readable = re.sub("[^A-Za-z0-9_]+", "-", vhost).strip("-")[:31]
    return f"{readable or 'vhost'}-{digest}"


def _adoptable(catalogue: Catalogue, prefix: str) -> list[str]:
    """Return the keys with a prefix, sorted.

    They include dead-letter targets that do not exist yet, since their sources would write to the namespace.
    """
    keys = set()
    for topic in catalogue.topics():
        shared = catalogue.subscriptions.of_topic(topic.topic_id).values()
        keys |= {
            topic.name,
            topic.settings.dead_letter,
            *(subscription.settings.dead_letter for subscription in shared),
        }
    return sorted(key for key in keys if key and key.startswith(prefix))


def _check_registrable(name: str) -> None:
    check_namespace(name)
    if not name or f"{name}." == REPLY_PREFIX:
        raise NameInvalid(f"namespace {name!r} is reserved; choose another one")


def _would_adopt(name: str, keys: list[str]) -> InUse:
    return InUse(
        f"namespace {name!r} would take {_listing(keys)} from the default namespace; nothing was "
        f"changed: choose another name, or run `plait namespace create {name} --adopt`"
    )


def _listing(keys: list[str]) -> str:
    more = len(keys) - NAMES_SHOWN
    return ", ".join(map(repr, sorted(keys)[:NAMES_SHOWN])) + (f" and {more:,} more" if more > 0 else "")
