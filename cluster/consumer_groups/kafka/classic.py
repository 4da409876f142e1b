"""Kafka's classic consumer groups, in which one of the members computes the assignment.

A rebalance has two phases. In PREPARING, the group waits for every member to join again. It then starts a new
generation, and waits in COMPLETING for the leader's assignments, which are opaque to the broker.

Every transition is a replicated command, so commits are fenced in log order and a rebalance survives a change of
coordinator. This state has no timers: the coordinator's leader proposes Leave and TimeOutRebalance.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from msgspec import Struct, msgpack

from cluster.consumer_groups.kafka.classic_commands import (
    Assign,
    Assignment,
    Join,
    Leave,
    MemberProfile,
    TimeOutRebalance,
)
from cluster.consumer_groups.limits import LIMITS
from plait.wire.errors import BadRequest, LimitReached, StaleGeneration, WrongKind

EMPTY_GROUPS_KEPT_UNTIL = 5_000
"""The number of classic groups from which a new one replaces the group that has been empty longest."""
INITIAL_DELAY_MS = 500
"""How long the first rebalance of an empty group of consumers waits, so that those starting together share it.

The leader also needs this time to fetch topic metadata, or kafka-python assigns no partitions and can hang.
"""

EMPTY, PREPARING, COMPLETING, STABLE = "Empty", "PreparingRebalance", "CompletingRebalance", "Stable"


class ClassicMember(Struct, array_like=True):
    profile: MemberProfile
    profile_bytes: int
    joined_ms: int
    rejoined: bool = False
    """Whether the member has joined the rebalance that is being prepared."""
    assignment: Assignment = Assignment()


class ClassicGroup(Struct, array_like=True):
    protocol_type: str = ""
    protocol: str = ""
    state: str = EMPTY
    generation: int = 0
    leader: str = ""
    members: dict[str, ClassicMember] = {}
    """By member id, in order of joining."""
    instances: dict[str, str] = {}
    """The current member id of each static member."""
    assignment_bytes: int = 0
    emptied_ms: int = 0
    """When the last member left."""
    is_delayed: bool = False
    """Whether the group is waiting for INITIAL_DELAY_MS."""

    @property
    def topics(self) -> list[str]:
        return sorted({topic for member in self.members.values() for topic in member.profile.topics})

    @property
    def size_bytes(self) -> int:
        return self.assignment_bytes + sum(member.profile_bytes for member in self.members.values())

    @property
    def rebalance_ms(self) -> int:
        """The timeout of the current phase."""
        timeout_ms = max(member.profile.rebalance_ms for member in self.members.values())
        return min(timeout_ms, INITIAL_DELAY_MS) if self.is_delayed else timeout_ms


class ClassicGroups:
    """All classic groups of one coordinator partition. A command that raises changes nothing."""

    limits = LIMITS
    """Those of the command that is being applied."""

    def __init__(self) -> None:
        self._groups: dict[str, ClassicGroup] = {}
        self._members = 0
        self._bytes = 0

    def __bool__(self) -> bool:
        return bool(self._groups)

    # Commands

    def join(self, command: Join) -> str:
        """Add or update a member. Return the id of the static member that it replaces, or ""."""
        name, member_id, profile = command.group, command.member_id, command.profile
        group = self._groups.get(name) or ClassicGroup()
        if not command.is_new or member_id in group.members:
            self.member(name, member_id, profile.instance_id)
        previous_id = member_id
        if profile.instance_id is not None:
            previous_id = group.instances.get(profile.instance_id, member_id)
        previous = group.members.get(previous_id)
        profile_bytes = len(msgpack.encode(profile))
        _check_protocols(name, group, previous_id, profile)
        self._check_room(
            name, group, previous is None, profile_bytes - (previous.profile_bytes if previous else 0)
        )
        if name not in self._groups:
            self._make_room()
            self._groups[name] = group

        self._count(group, -1)
        if group.state == EMPTY:
            group.is_delayed = profile.protocol_type == "consumer"
        member = ClassicMember(profile, profile_bytes, command.log_time_ms)
        if previous is not None:
            member.joined_ms, member.assignment = previous.joined_ms, previous.assignment
        if previous_id != member_id:
            del group.members[previous_id]
            if group.leader == previous_id:
                group.leader = member_id
        group.members[member_id] = member
        if profile.instance_id is not None:
            group.instances[profile.instance_id] = member_id
        same_type, group.protocol_type = group.protocol_type == profile.protocol_type, profile.protocol_type
        if previous is None or not same_type or _needs_rebalance(group, member_id, previous_id, previous.profile):
            group.state, member.rejoined = PREPARING, True
            _complete_if_all_rejoined(group)
        self._count(group, 1)
        return previous_id if previous_id != member_id else ""

    def assign(self, command: Assign) -> None:
        group = self.check_generation(command.group, command.member_id, command.generation, None)
        if group.state != COMPLETING or group.leader != command.member_id:
            return
        assignments = [command.assignments.get(member_id, Assignment()) for member_id in group.members]
        size_bytes = len(msgpack.encode(assignments))
        self._check_room(command.group, group, False, size_bytes - group.assignment_bytes)
        self._bytes += size_bytes - group.assignment_bytes
        for member, assignment in zip(group.members.values(), assignments, strict=True):
            member.assignment = assignment
        group.state, group.assignment_bytes = STABLE, size_bytes

    def leave(self, command: Leave) -> list[str]:
        """Remove members. Return for each the reason why it was not removed, or ""."""
        group = self._groups.get(command.group) or ClassicGroup()
        reasons, leaving = [], {}
        for member_id, instance_id in command.members:
            if not member_id and instance_id is not None:
                member_id = group.instances.get(instance_id, "")
            try:
                leaving[member_id] = self.member(command.group, member_id, instance_id)
                reasons.append("")
            except StaleGeneration as error:
                reasons.append(error.reason)
        if leaving:
            self._remove(group, leaving, command.log_time_ms)
        return reasons

    def time_out(self, command: TimeOutRebalance) -> None:
        group = self._groups.get(command.group)
        if group is None or (group.generation, group.state) != (command.generation, command.state):
            return
        if group.state == COMPLETING:
            self._remove(group, [group.leader], command.log_time_ms)
        elif group.state == PREPARING:
            group.is_delayed = False
            late = [
                member_id
                for member_id, member in group.members.items()
                if not member.rejoined and member.profile.instance_id is None
            ]
            self._remove(group, late, command.log_time_ms)
            if any(member.rejoined for member in group.members.values()):  # static members leave only by session
                _start_generation(group)

    def keep_empty(self, name: str, log_time_ms: int) -> None:
        """Add an empty group of consumers, unless the name is known. Raises LimitReached."""
        if name not in self._groups:
            self._make_room()
            self._groups[name] = ClassicGroup("consumer", emptied_ms=log_time_ms)

    def forget(self, name: str) -> None:
        """Delete a group that has no members."""
        if not self.has_members(name):
            self._groups.pop(name, None)

    # Queries

    def group(self, name: str) -> ClassicGroup | None:
        return self._groups.get(name)

    def names(self) -> list[str]:
        return sorted(self._groups)

    def has_members(self, name: str) -> bool:
        return name in self._groups and bool(self._groups[name].members)

    def member(self, name: str, member_id: str, instance_id: str | None) -> ClassicMember:
        """Return a member. Raises StaleGeneration if it is unknown or its instance id has been taken over."""
        group = self._groups.get(name)
        if group is not None and instance_id is not None:
            if group.instances.get(instance_id, member_id) != member_id:
                raise StaleGeneration(
                    f"another member of group {name} has the instance id {instance_id!r}; nothing was done: "
                    "give each consumer its own instance id",
                    reason="fenced_instance",
                )
            if instance_id not in group.instances:
                group = None
        if group is None or member_id not in group.members:
            raise StaleGeneration(
                f"{member_id!r:.300} is not a member of group {name}; nothing was done: join the group, or stop "
                "its members first",
                reason="unknown_member",
            )
        return group.members[member_id]

    def check_generation(
        self, name: str, member_id: str, generation: int, instance_id: str | None
    ) -> ClassicGroup:
        """Return the group if the member belongs to its current generation. Raises StaleGeneration."""
        self.member(name, member_id, instance_id)
        group = self._groups[name]
        if generation != group.generation:
            raise StaleGeneration(
                f"group {name} is in generation {group.generation}, not {generation}; nothing was done: rejoin",
                reason="illegal_generation",
            )
        return group

    def check_commit(
        self, name: str, member_id: str, generation: int, instance_id: str | None, transactional: bool
    ) -> None:
        """Raise StaleGeneration unless the caller may commit offsets. A non-member passes "", -1 and None.

        Transactional producers from before KIP-447 name no member, and may commit although the group has members.
        """
        is_anonymous = not member_id and instance_id is None
        if generation < 0 and (not self.has_members(name) or (transactional and is_anonymous)):
            return
        group = self.check_generation(name, member_id, generation, instance_id)
        if group.state == COMPLETING and not transactional:
            raise rebalancing_error(name)

    def check_unused(self, name: str) -> None:
        """Raise WrongKind if a classic group with this name has members."""
        if self.has_members(name):
            raise WrongKind(
                f"group {name} has members that use Kafka's classic protocol; nothing was done: stop them "
                "first, or use another group name",
                reason="inconsistent_protocol",
            )

    # Snapshots

    def snapshot(self) -> bytes:
        return msgpack.encode(self._groups)

    def restore(self, other: ClassicGroups) -> None:
        """Take over the state of `other`, which must not be used afterwards."""
        vars(self).update(vars(other))

    @classmethod
    def from_snapshot(cls, state: bytes) -> ClassicGroups:
        """Decode a snapshot. Empty bytes give an empty state."""
        found = cls()
        if state:
            found._groups = msgpack.decode(state, type=dict[str, ClassicGroup])
        for group in found._groups.values():
            found._count(group, 1)
        return found

    # Internals

    def _count(self, group: ClassicGroup, sign: int) -> None:
        self._members += sign * len(group.members)
        self._bytes += sign * group.size_bytes

    def _check_room(self, name: str, group: ClassicGroup, adds_member: bool, added_bytes: int) -> None:
        limits = self.limits
        for total, limit, what, reason in (
            (len(group.members) + adds_member, limits.group_members, "members per group", "group_members"),
            (self._members + adds_member, limits.members, "members per coordinator", "group_members"),
            (group.size_bytes + added_bytes, limits.classic_group_bytes, "bytes of member data", "group_bytes"),
            (self._bytes + added_bytes, limits.classic_bytes, "bytes on its coordinator", "group_bytes"),
        ):
            if total > limit:
                raise LimitReached(
                    f"group {name} would need {total:,} {what}, and the limit is {limit:,}; nothing was done: "
                    "use fewer members",
                    limit=limit,
                    reason=reason,
                )

    def _make_room(self) -> None:
        if len(self._groups) < EMPTY_GROUPS_KEPT_UNTIL:
            return
        empty = [(group.emptied_ms, name) for name, group in self._groups.items() if not group.members]
        if empty:
            del self._groups[min(empty)[1]]
        elif len(self._groups) >= self.limits.groups:
            raise LimitReached(
                f"a coordinator has at most {self.limits.groups:,} groups with members; nothing was done: stop "
                "consumers that are no longer used",
                limit=self.limits.groups,
                reason="groups",
            )

    def _remove(self, group: ClassicGroup, member_ids: Iterable[str], log_time_ms: int) -> None:
        self._count(group, -1)
        for member_id in member_ids:
            del group.members[member_id]
        group.instances = {instance: each for instance, each in group.instances.items() if each in group.members}
        if group.members:
            group.state = PREPARING
            _complete_if_all_rejoined(group)
        else:
            group.state, group.protocol, group.leader, group.assignment_bytes = EMPTY, "", "", 0
            group.generation += 1
            group.emptied_ms = log_time_ms
        self._count(group, 1)


def rebalancing_error(name: str) -> StaleGeneration:
    return StaleGeneration(f"group {name} is rebalancing; nothing was done: join again", reason="rebalancing")


def _check_protocols(name: str, group: ClassicGroup, member_id: str, profile: MemberProfile) -> None:
    others = [member.profile for each, member in group.members.items() if each != member_id]
    same_type = not others or profile.protocol_type == group.protocol_type
    if not (profile.protocol_type and same_type and _shared_protocols([profile, *others])):
        offered = [protocol for protocol, _ in profile.protocols]
        raise BadRequest(
            f"the {profile.protocol_type!r:.100} protocols {offered!r:.300} include none that all members of "
            f"group {name} support; nothing was done: configure the same assignment strategy on all of them",
            reason="inconsistent_protocol",
        )


def _shared_protocols(profiles: list[MemberProfile]) -> set[str]:
    return set.intersection(*({name for name, _ in profile.protocols} for profile in profiles))


def _vote_on_protocol(group: ClassicGroup) -> str:
    """Return the shared protocol that most members prefer."""
    profiles = [member.profile for member in group.members.values()]
    shared = _shared_protocols(profiles)
    votes = Counter(next(name for name, _ in profile.protocols if name in shared) for profile in profiles)
    return votes.most_common(1)[0][0]


def _needs_rebalance(group: ClassicGroup, member_id: str, previous_id: str, previous: MemberProfile) -> bool:
    """Return whether the join of a known member must go through a rebalance."""
    profile = group.members[member_id].profile
    if group.state == PREPARING:
        return True
    if previous_id != member_id:  # a static member restarted; assignments in progress name its old id
        changed = profile.topics != previous.topics or _vote_on_protocol(group) != group.protocol
        return changed or group.state == COMPLETING
    # The leader of a stable group joins again when topics or partitions have changed.
    return profile.protocols != previous.protocols or (group.state == STABLE and member_id == group.leader)


def _complete_if_all_rejoined(group: ClassicGroup) -> None:
    if not group.is_delayed and all(member.rejoined for member in group.members.values()):
        _start_generation(group)


def _start_generation(group: ClassicGroup) -> None:
    rejoined = [member_id for member_id, member in group.members.items() if member.rejoined]
    if group.leader not in rejoined:
        group.leader = rejoined[0]
    group.state, group.protocol = COMPLETING, _vote_on_protocol(group)
    group.generation += 1
    for member in group.members.values():
        member.rejoined = False
