"""Records who first uses a group or subscription, and frees the names of those that no longer exist.

The guard decides without waiting. So a claim counts on its own node at once, and on the others once the catalogue
has it. If two users' first uses cross, the catalogue keeps one claim, and the other user's consumers end as after
a revocation.

A claim is released only if every place that could hold its group has answered that it does not.
"""

from __future__ import annotations

from contextlib import suppress

from cluster.catalogue.group_owners import ALL_TOPICS, GroupClaim
from cluster.model.definition_commands import ClaimGroup, ReleaseGroups
from cluster.model.features import LEVEL_11
from node.broker.auth.access_control import AccessControl, claimed_name
from node.broker.kafka.classic_groups import ClassicGroupService
from node.broker.kafka.share_groups import ShareGroups
from node.broker.namespace import Namespace
from node.broker.redis.stream_groups import StreamGroupService
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import BadRequest, NameInvalid, PlaitError
from replication.runtime.pacing import paced

RETRY_MS = 200
SWEEP_INTERVAL_MS = 600_000
"""How often the catalogue's leader looks for claims on groups that do not exist."""
RELEASES_PER_COMMAND = 500


class GroupClaims(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        access: AccessControl,
        groups: ClassicGroupService,
        share_groups: ShareGroups,
        stream_groups: StreamGroupService,
    ) -> None:
        super().__init__(context)
        self._access = access
        self._groups = groups
        self._share_groups = share_groups
        self._stream_groups = stream_groups
        self._owners = self._catalogue.definitions.group_owners
        self._is_sweeping = False
        self._awaits_level = False
        access.record_claim = self._record
        access.listeners[self._start_sweeping] = None
        self._start_sweeping()

    def _record(self, claim: GroupClaim) -> None:
        """Raises LimitReached."""
        if self._catalogue.features < LEVEL_11:
            if not self._awaits_level:
                self._awaits_level = True
                self._tasks.spawn("group claims/level", self._claim_again_at_level)
            return
        self._owners.check_room(claim.user)
        if self._access.pending_claims.add(claim):
            self._tasks.spawn("group claims/submit", self._submit, claim)

    async def _claim_again_at_level(self) -> None:
        """Make the consumers that ran during the upgrade claim their groups."""
        while self._catalogue.features < LEVEL_11:
            await self._clock.sleep_ms(RETRY_MS)
        self._access.reconcile()

    async def _submit(self, claim: GroupClaim) -> None:
        while True:
            try:
                await self._metadata.submit_nowait(ClaimGroup(*claim)).wait()
                break
            except PlaitError as error:
                if not error.retriable:
                    break
            await self._clock.sleep_ms(RETRY_MS)
        self._access.pending_claims.remove([claim])
        if not self._owners.covers(claim):
            self._access.reconcile()

    # Releasing

    def _start_sweeping(self) -> None:
        if self._owners and not self._is_sweeping:
            self._is_sweeping = True
            self._tasks.spawn("group claims/sweep", self._sweep_while_needed)

    async def _sweep_while_needed(self) -> None:
        """Release the claims that two sweeps in a row find unused, so that a new group has time to appear."""
        suspects: set[GroupClaim] = set()
        while self._owners:
            await self._clock.sleep_ms(SWEEP_INTERVAL_MS)
            # A restore writes the claims long before their groups.
            is_restoring = self._catalogue.is_restoring or any(
                each.is_loading for each in self._catalogue.topics()
            )
            unused = await self._find_unused() if self._metadata.replica.ready and not is_restoring else []
            released = [list(claim) for claim in unused if claim in suspects]
            suspects = {claim for claim in unused if claim not in suspects}
            with suppress(PlaitError):  # a later sweep finds them again
                for start in range(0, len(released), RELEASES_PER_COMMAND):
                    command = ReleaseGroups(released[start : start + RELEASES_PER_COMMAND])
                    await self._metadata.submit_nowait(command).wait()
        self._is_sweeping = False

    async def _find_unused(self) -> list[GroupClaim]:
        unused = []
        names_by_topic: dict[str, set[str]] = {}
        async for claim in paced(self._clock, list(self._owners)):
            with suppress(PlaitError):  # without an answer, the claim stays
                if claim.topic == ALL_TOPICS:
                    exists = await self._has_group(claim.group)
                else:
                    if claim.topic not in names_by_topic:
                        names_by_topic[claim.topic] = await self._names_on(claim.topic)
                    exists = claim.group in names_by_topic[claim.topic]
                if not exists:
                    unused.append(claim)
        return unused

    async def _has_group(self, group: str) -> bool:
        """Return whether a consumer group or share group has members, offsets or subscriptions."""
        try:
            if await self._groups.describe(group).wait() is not None:
                return True
            return await self._share_groups.describe(group).wait() is not None
        except (NameInvalid, BadRequest):  # no group can have this name
            return False

    async def _names_on(self, topic_key: str) -> set[str]:
        """Return the keys of a topic's subscriptions and Redis groups, and of the groups with offsets in it."""
        topic = self._catalogue.topic(topic_key)
        if topic is None or topic.kind != "topic":
            return set()
        keys = {*self._catalogue.subscriptions.of_topic(topic.topic_id), *await self._offsets_in(topic)}
        if len(topic.groups) == 1:  # only a topic with one partition is a Redis stream
            # A Redis group's name is stored without the namespace, which is that of its stream.
            namespace, _ = Namespace("", self._access.is_registered, qualified_names=True).owner(topic_key)
            names = Namespace(namespace, self._access.is_registered, qualified_names=False)
            described = await self._stream_groups.describe(topic_key)
            keys |= {names.qualify(group.name.decode(errors="replace")) for group in described.groups}
        return set(map(claimed_name, keys))
