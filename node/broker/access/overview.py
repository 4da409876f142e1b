"""A session's overview of queues, topics, groups and connections, limited to what the user may see."""

from __future__ import annotations

from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.audit import AuditEntry
from node.broker.overview.results import ClientConsumer, ConnectionDetails, ConnectionInfo, Destination, Overview
from node.broker.results import Stuck
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, spawn


class SessionOverview(GuardedService):
    def get(self) -> Promise[Overview]:
        """Return the queues, topics and groups that the user could also list."""
        guard = self._guard
        guard.require_login()
        # The client's names differ from the keys if its namespace adds a prefix, or if it is confined to the
        # default namespace, where a name that looks like another namespace's key is escaped.
        renames = guard.names.prefix or guard.names.escapes
        if guard.unrestricted and not renames:
            return self._broker.overview.get()
        return spawn(self._broker.tasks, "broker/overview", self._visible())

    def diagnose(self, name: str) -> Promise[list[Stuck]]:
        return self._broker.overview.diagnose(self._guard.visible_key(name))

    def audit(self) -> Promise[list[AuditEntry]]:
        self._guard.require_administrator("read the audit log")
        return self._broker.overview.audit()

    def connections(self) -> Promise[list[ConnectionInfo]]:
        """List all connections for an administrator, and otherwise the user's own."""
        guard = self._guard
        guard.require_login()

        def visible(connections: list[ConnectionInfo]) -> list[ConnectionInfo]:
            return (
                connections
                if guard.unrestricted
                else [connection for connection in connections if connection.user == guard.user]
            )

        return self._broker.overview.connections().map(visible)

    def consumers(self, name: str, subscription: str) -> Promise[list[ClientConsumer]]:
        """List the consumers on `connections` of one queue or subscription, or of all without their ids."""
        return spawn(
            self._broker.tasks, "broker/consumers", self._consumers(self.connections(), name, subscription)
        )

    async def _consumers(
        self, connections: Promise[list[ConnectionInfo]], name: str, subscription: str
    ) -> list[ClientConsumer]:
        names = self._guard.names
        listed = []
        async for connection in paced(self._broker.overview.clock, await connections.wait()):
            for consumer in connection.consumers:
                source = names.unqualify(consumer.source), names.unqualify(consumer.subscription)
                if names.has(consumer.source) and (not name or source == (name, subscription)):
                    ids = consumer.ids if name else []
                    listed.append(ClientConsumer(*source, connection.client_name, connection.address, ids))
        return listed

    def connection_details(self, protocol: str) -> Promise[list[ConnectionDetails]]:
        """Like `connections`, for one protocol. A monitoring session gets all of them too."""
        guard = self._guard
        guard.require_login()

        def visible(connections: list[ConnectionDetails]) -> list[ConnectionDetails]:
            return [details for details in connections if guard.monitors or details.info.user == guard.user]

        return self._broker.overview.connection_details(protocol).map(visible)

    def close_connection(self, connection: ConnectionInfo, reason: str) -> Promise[None]:
        guard = self._guard
        if not guard.user or connection.user != guard.user:
            guard.require_administrator("close another user's connection")
        with guard.log(
            "close a connection",
            connection.address,
            client=connection.client_name,
            owner=connection.user,
            reason=reason,
        ) as audited:
            return audited.follow(self._broker.overview.close_connection(connection, reason))

    async def _visible(self) -> Overview:
        guard = self._guard
        names = self._guard.names
        clock = self._broker.overview.clock
        overview = await self._broker.overview.get().wait()
        destinations = []
        async for destination in paced(clock, overview.destinations):
            if names.has(destination.name) and guard.is_granted(destination.name, "any"):
                destinations.append(self._localize(destination))
        groups = []
        async for group in paced(clock, overview.groups):
            if names.has(group.name) and guard.may_view_group(group.name, group.topics):
                topics = [names.unqualify(topic) for topic in group.topics]
                offsets = [replace(row, topic=names.unqualify(row.topic)) for row in group.offsets]
                groups.append(replace(group, name=names.unqualify(group.name), topics=topics, offsets=offsets))
        # Drop `traffic`, which has figures for all destinations, including the hidden ones.
        return replace(overview, destinations=destinations, groups=groups, traffic={})

    def _localize(self, destination: Destination) -> Destination:
        """Remove the namespace from the names, and leave out the subscriptions that an ACL hides."""
        names = self._guard.names
        subscriptions = []
        for subscription in destination.subscriptions:
            if subscription.kind == "redis":  # a Redis group's name is stored without the namespace
                if not self._guard.hides_group(names.prefix + subscription.name):
                    subscriptions.append(subscription)
            elif not self._guard.hides_group(subscription.name):
                subscriptions.append(replace(subscription, name=names.unqualify(subscription.name)))
        return replace(destination, name=names.unqualify(destination.name), subscriptions=subscriptions)
