"""A session's overview, which has only what the user may see."""

from __future__ import annotations

from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.audit import AuditEntry
from node.broker.overview.results import ConnectionDetails, ConnectionInfo, Destination, Overview
from node.broker.results import Stuck
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, spawn


class SessionOverview(GuardedService):
    def get(self) -> Promise[Overview]:
        """Return the queues, topics and groups that the user could also list."""
        guard = self._guard
        guard.require_login()
        if guard.unrestricted and not (guard.names.prefix or guard.names.escapes):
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

        def visible(found: list[ConnectionInfo]) -> list[ConnectionInfo]:
            return found if guard.unrestricted else [each for each in found if each.user == guard.user]

        return self._broker.overview.connections().map(visible)

    def connection_details(self, protocol: str) -> Promise[list[ConnectionDetails]]:
        """Like `connections`, for one protocol. A monitoring session gets all of them too."""
        guard = self._guard
        guard.require_login()
        listed = self._broker.overview.connection_details(protocol)
        return listed.map(lambda found: [each for each in found if guard.monitors or each.info.user == guard.user])

    def close_connection(self, connection: ConnectionInfo, reason: str) -> Promise[None]:
        guard = self._guard
        if not guard.user or connection.user != guard.user:
            guard.require_administrator("close another user's connection")
        with guard.log("close a connection", connection.address, owner=connection.user, reason=reason) as audited:
            return audited.follow(self._broker.overview.close_connection(connection, reason))

    async def _visible(self) -> Overview:
        guard, names, clock = self._guard, self._guard.names, self._broker.overview.clock
        found = await self._broker.overview.get().wait()
        destinations = [
            self._localize(each)
            async for each in paced(clock, found.destinations)
            if names.has(each.name) and guard.is_granted(each.name, "any")
        ]
        groups = [
            replace(
                each,
                name=names.unqualify(each.name),
                topics=[*map(names.unqualify, each.topics)],
                offsets=[replace(row, topic=names.unqualify(row.topic)) for row in each.offsets],
            )
            async for each in paced(clock, found.groups)
            if names.has(each.name) and guard.may_view_group(each.name, each.topics)
        ]
        return replace(found, destinations=destinations, groups=groups, traffic={})

    def _localize(self, destination: Destination) -> Destination:
        short = self._guard.names.unqualify
        subscriptions = [
            each if each.kind == "redis" else replace(each, name=short(each.name))
            for each in destination.subscriptions
            if not self._guard.hides_group(self._guard.names.prefix * (each.kind == "redis") + each.name)
        ]
        return replace(destination, name=short(destination.name), subscriptions=subscriptions)
