"""Policy administration (`Broker.policies`)."""

from __future__ import annotations

from contextlib import suppress

import trio
from msgspec.structs import astuple

from cluster.model.definition_commands import DeletePolicy, PutPolicy
from cluster.policies.policy import Policy
from node.broker.catalogue_visibility import CatalogueVisibility
from node.broker.service import BrokerContext, BrokerService, spawned
from node.monitoring.totals import in_slices
from node.rpc.partition import SettingsBarrierRpc
from plait.wire.errors import NotFound, PlaitError

CONFIRM_WAIT_MS = 3_000
"""How long a change waits for the partitions to confirm it. They apply it without being asked, too."""
CONFIRMATIONS_IN_FLIGHT = 64


class PolicyAdmin(BrokerService):
    def __init__(self, context: BrokerContext, visibility: CatalogueVisibility) -> None:
        super().__init__(context)
        self._definitions = self._catalogue.definitions
        self._visibility = visibility

    @spawned("put policy")
    async def put(self, namespace: str, policy: Policy) -> bool:
        """Create or replace a valid policy, and return whether it is new. Fails with NotFound or LimitReached."""
        await self._metadata.read_barrier()
        host = self._definitions.hosts.of_namespace(namespace)
        if host is None:
            raise NotFound(
                f"namespace {namespace!r} is not registered, so it cannot have policies; "
                f"run `plait namespace create {namespace}` first"
            )
        is_new = self._definitions.policies.get(host.name, policy.name, policy.operator) is None
        name, pattern, apply_to, priority, definition, operator = astuple(policy)
        await self._change(PutPolicy(host.name, name, pattern, apply_to, priority, definition, operator, 0))
        return is_new

    @spawned("delete policy")
    async def delete(self, namespace: str, name: str, operator: bool) -> bool:
        """Return whether the policy existed."""
        await self._metadata.read_barrier()
        host = self._definitions.hosts.name_of(namespace)
        if self._definitions.policies.get(host, name, operator) is not None:
            with suppress(NotFound):
                await self._change(DeletePolicy(host, name, operator, 0))
                return True
        return False

    async def _change(self, command: PutPolicy | DeletePolicy) -> None:
        """Apply a command. A partition that is unavailable does not fail it."""
        before = {topic.topic_id: topic.settings for topic in self._catalogue.topics()}
        await self._metadata.submit_nowait(command).wait()
        await self._visibility.wait()
        barrier = SettingsBarrierRpc(self._catalogue.version)
        groups: list[int] = []
        async for topic in in_slices(self._clock, list(self._catalogue.topics())):
            if (old := before.get(topic.topic_id, topic.settings)) is not topic.settings and old != topic.settings:
                groups += topic.groups
        with trio.move_on_after(CONFIRM_WAIT_MS / 1_000):
            for start in range(0, len(groups), CONFIRMATIONS_IN_FLIGHT):
                window = groups[start : start + CONFIRMATIONS_IN_FLIGHT]
                for pending in [self._rpc.call(group, barrier) for group in window]:
                    with suppress(PlaitError):
                        await pending.wait()
