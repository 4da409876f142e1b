"""Policy administration (`Broker.policies`)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio
from msgspec.structs import astuple

from cluster.model.definition_commands import DeletePolicy, PutPolicies, PutPolicy
from cluster.model.features import LEVEL_8, check_features
from cluster.policies.patterns import PatternSet
from cluster.policies.policy import Policy, feature_of_policy
from cluster.policies.table import Policies
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.rpc.partition import SettingsBarrierRpc
from plait.wire.errors import NotFound, PlaitError, SettingInvalid
from replication.runtime.pacing import ITEMS_PER_CHECK, paced

CONFIRM_WAIT_MS = 3_000
"""How long a change waits for the partitions to confirm it. They apply it without being asked, too."""
CONFIRMATIONS_IN_FLIGHT = 64
MATCH_NS_MAX, NAME_NS_MAX = 500_000_000, 100_000
"""The time that new patterns may take for a namespace's queues, and in addition for each of them."""


class PolicyAdmin(BrokerService):
    def __init__(self, context: BrokerContext, visibility: CatalogueVisibility) -> None:
        super().__init__(context)
        self._definitions = self._catalogue.definitions
        self._visibility = visibility

    async def put(self, namespace: str, policies: Sequence[Policy]) -> bool:
        """Create or replace valid policies, and return whether one is new. Raises NotFound or LimitReached."""
        host = await self._host(namespace)
        pairs = [(each, self._definitions.policies.get(host, each.name, each.operator)) for each in policies]
        changed = sorted((each for each, old in pairs if each != old), key=lambda each: -each.priority)
        await self.check_speed(
            host, [each.pattern for each, old in pairs if not old or old.pattern != each.pattern]
        )
        if self._catalogue.features < LEVEL_8:
            check_features(max(map(feature_of_policy, changed), default=0), self._catalogue.features)
            for name, pattern, apply_to, priority, definition, operator in map(astuple, changed):
                await self._change(PutPolicy(host, name, pattern, apply_to, priority, definition, operator, 0))
        elif policies:
            await self._change(_put_all(host, changed))
        return any(old is None for _, old in pairs)

    async def tried(self, namespace: str, put: Sequence[Policy], deleted: tuple[str, bool] | None) -> Policies:
        """Return the table as it would be after a change. Raises like `put`."""
        host, table = await self._host(namespace), self._definitions.policies.copy()
        table.put(_put_all(host, put))
        if deleted and table.get(host, *deleted):
            table.delete(DeletePolicy(host, *deleted, 0))
        return table

    async def check_speed(self, host: str, patterns: list[str]) -> None:
        """Every node will match all names in one step, so first try that here, in slices."""
        clock, compiled, left_ns = self._clock, PatternSet(patterns), MATCH_NS_MAX
        async for topic in paced(clock, list(self._catalogue.topics()) if patterns else [], ITEMS_PER_CHECK):
            (owner, name), began_ns = self._definitions.policies.owner(topic.name), clock.monotonic_ns()
            if owner == host:
                compiled.matching(name)
                if (left_ns := left_ns + NAME_NS_MAX + began_ns - clock.monotonic_ns()) < 0:
                    raise SettingInvalid(
                        "a pattern is too slow for this many queues; use fewer nested repetitions"
                    )

    async def _host(self, namespace: str) -> str:
        await self._metadata.read_barrier()
        host = self._definitions.hosts.of_namespace(namespace)
        if host is None or host.state == "deleted":
            raise NotFound(
                f"namespace {namespace!r} is not registered, so it cannot have policies; "
                f"run `plait namespace create {namespace}` first"
            )
        return host.name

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

    async def _change(self, command: PutPolicy | PutPolicies | DeletePolicy) -> None:
        """Apply a command. A partition that is unavailable does not fail it."""
        before = {topic.topic_id: topic.settings for topic in self._catalogue.topics()}
        await self._metadata.submit_nowait(command).wait()
        await self._visibility.wait()
        barrier = SettingsBarrierRpc(self._catalogue.version)
        groups: list[int] = []
        async for topic in paced(self._clock, list(self._catalogue.topics())):
            if (old := before.get(topic.topic_id, topic.settings)) is not topic.settings and old != topic.settings:
                groups += topic.groups
        with trio.move_on_after(CONFIRM_WAIT_MS / 1_000):
            for start in range(0, len(groups), CONFIRMATIONS_IN_FLIGHT):
                window = groups[start : start + CONFIRMATIONS_IN_FLIGHT]
                for pending in [self._rpc.call(group, barrier) for group in window]:
                    with suppress(PlaitError):
                        await pending.wait()


def _put_all(host: str, policies: Sequence[Policy]) -> PutPolicies:
    return PutPolicies(host, [list(astuple(each)) for each in policies], 0)
