"""Policy administration (`Broker.policies`).

As in RabbitMQ, a policy applies settings to the queues of a virtual host whose names match its pattern. Policies
are stored in the catalogue.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio
from msgspec.structs import astuple

from cluster.model.definition_commands import DeletePolicy, PutPolicies, PutPolicy
from cluster.policies.patterns import PatternSet
from cluster.policies.policy import Policy
from cluster.policies.table import Policies
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.rpc.partition import SettingsBarrierRpc
from plait.wire.errors import NotFound, PlaitError, SettingInvalid
from replication.runtime.pacing import ITEMS_PER_CHECK, paced

CONFIRM_WAIT_MS = 3_000
"""How long a change waits for the partitions to confirm it. They apply it without being asked, too."""
CONFIRMATIONS_IN_FLIGHT = 64
MATCH_NS_MAX = 500_000_000
"""The time budget for matching new patterns against all of a namespace's queues."""
EXTRA_NS_PER_QUEUE = 100_000
"""What each queue adds to that budget."""


class PolicyAdmin(BrokerService):
    def __init__(self, context: BrokerContext, visibility: CatalogueVisibility) -> None:
        super().__init__(context)
        self._definitions = self._catalogue.definitions
        self._visibility = visibility

    async def put(self, namespace: str, policies: Sequence[Policy]) -> bool:
        """Create or replace valid policies, and return whether one is new. Raises NotFound or LimitReached."""
        vhost = await self._vhost(namespace)
        changed = []
        new_patterns = []
        is_any_new = False
        for policy in policies:
            old = self._definitions.policies.get(vhost, policy.name, policy.operator)
            if old is None:
                is_any_new = True
            if policy != old:
                changed.append(policy)
            if old is None or old.pattern != policy.pattern:
                new_patterns.append(policy.pattern)
        changed.sort(key=lambda policy: -policy.priority)  # the highest priority is stored first

        await self.check_speed(vhost, new_patterns)
        if policies:  # even if `changed` is empty, this waits until the other nodes have the stored policies
            await self._change(_put_all(vhost, changed))
        return is_any_new

    async def tried(self, namespace: str, put: Sequence[Policy], deleted: tuple[str, bool] | None) -> Policies:
        """Return the policies as they would be after a change, without making it. Raises NotFound or LimitReached.

        `put` has the policies to add or replace. `deleted` names one to remove: (name, is an operator policy).
        """
        vhost = await self._vhost(namespace)
        table = self._definitions.policies.copy()
        table.put(_put_all(vhost, put))
        if deleted:
            name, operator = deleted
            if table.get(vhost, name, operator):
                table.delete(DeletePolicy(vhost, name, operator))
        return table

    async def check_speed(self, vhost: str, patterns: list[str]) -> None:
        """Raise SettingInvalid if matching the patterns against a virtual host's names takes too long.

        When it applies the policy, every node will match all names in one go, and block meanwhile. So this first
        does the same work in small steps, and adds up its time.
        """
        clock = self._clock
        compiled = PatternSet(patterns)
        budget_ns = MATCH_NS_MAX
        topics = list(self._catalogue.topics()) if patterns else []
        async for topic in paced(clock, topics, ITEMS_PER_CHECK):
            topic_vhost, name = self._definitions.policies.owner(topic.name)
            began_ns = clock.monotonic_ns()
            if topic_vhost != vhost:
                continue
            compiled.matching(name)
            spent_ns = clock.monotonic_ns() - began_ns
            budget_ns += EXTRA_NS_PER_QUEUE - spent_ns
            if budget_ns < 0:
                raise SettingInvalid("a pattern is too slow for this many queues; use fewer nested repetitions")

    async def _vhost(self, namespace: str) -> str:
        await self._metadata.read_barrier()
        vhost = self._definitions.vhosts.of_namespace(namespace)
        if vhost is None or vhost.state == "deleted":
            raise NotFound(
                f"namespace {namespace!r} is not registered, so it cannot have policies; "
                f"run `plait namespace create {namespace}` first"
            )
        return vhost.name

    @spawned("delete policy")
    async def delete(self, namespace: str, name: str, operator: bool) -> bool:
        """Return whether the policy existed."""
        await self._metadata.read_barrier()
        vhost = self._definitions.vhosts.name_of(namespace)
        if self._definitions.policies.get(vhost, name, operator) is not None:
            with suppress(NotFound):
                await self._change(DeletePolicy(vhost, name, operator))
                return True
        return False

    async def _change(self, command: PutPolicy | PutPolicies | DeletePolicy) -> None:
        """Commit a command, and wait briefly for the affected partitions to confirm their new settings.

        A partition that is unavailable does not fail the change.
        """
        before = {topic.topic_id: topic.settings for topic in self._catalogue.topics()}
        await self._metadata.submit_nowait(command).wait()  # this fills in the command's `log_time_ms`
        await self._visibility.wait()  # until the other connected nodes have the change
        # A partition answers this request once it uses the settings of this version of the catalogue.
        barrier = SettingsBarrierRpc(self._catalogue.version)
        groups: list[int] = []
        async for topic in paced(self._clock, list(self._catalogue.topics())):
            old = before.get(topic.topic_id, topic.settings)
            if old is not topic.settings and old != topic.settings:  # `is not` skips most slow comparisons
                groups += topic.groups
        with trio.move_on_after(CONFIRM_WAIT_MS / 1_000):
            for start in range(0, len(groups), CONFIRMATIONS_IN_FLIGHT):
                window = groups[start : start + CONFIRMATIONS_IN_FLIGHT]
                for pending in [self._rpc.call(group, barrier) for group in window]:
                    with suppress(PlaitError):
                        await pending.wait()


def _put_all(vhost: str, policies: Sequence[Policy]) -> PutPolicies:
    return PutPolicies(vhost, [list(astuple(policy)) for policy in policies])
