"""Consumer group membership and partition ownership for one coordinator partition.

A group consists of the readers of one subscription. Rebalancing is cooperative (KIP-429, KIP-848): only partitions
that move are revoked, and the new owner gets a partition only after the old owner acknowledges the revocation or
leaves. A partition is never assigned to two members at once.

A member's generation identifies the last change to its assignment. An offset commit is valid for partitions that
the member has owned since the commit's generation or earlier.

This state has no timers. The leader detects expired sessions and proposes LeaveGroup.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

import cbor2

from cluster.consumer_groups.assignor import Place, assign
from cluster.consumer_groups.commands import (
    AcknowledgeAssignment,
    CommitAsMember,
    JoinGroup,
    LeaveGroup,
    TopicGrew,
)
from plait.wire.errors import LimitReached, StaleGeneration
from replication.machine.interface import NewerVersion

GROUPS_MAX = 5_000
"""Maximum non-empty consumer groups per coordinator partition."""
GROUP_MEMBERS_MAX = 250
"""Maximum members per consumer group."""
COORDINATED_MEMBERS_MAX = 20_000
"""Maximum members per coordinator partition."""
MEMBER_TOPICS_MAX = 100
"""Maximum topics per member."""
GROUP_PARTITIONS_MAX = 10_000
"""Maximum partitions per consumer group, checked when a member joins."""
COORDINATED_PARTITIONS_MAX = 500_000
"""Maximum partitions across a coordinator's groups, checked when a member joins."""
SESSION_MS_MIN = 100
"""Minimum session timeout."""
SESSION_MS_MAX = 1_800_000
"""Maximum session timeout."""

SNAPSHOT_FORMAT = 1
"""First element of a snapshot."""


@dataclass(frozen=True, slots=True)
class Assigned:
    """The sorted partitions that a member may read in a generation."""

    generation: int
    partitions: tuple[Place, ...]


@dataclass(slots=True)
class Member:
    """One reader of a group."""

    client: str
    topics: tuple[int, ...]
    session_ms: int
    joined_ms: int
    generation: int
    held: dict[Place, int] = field(default_factory=dict)
    """The partitions the member owns, each with the generation in which it was granted."""


@dataclass(slots=True)
class Group:
    """The members of one subscription."""

    members: dict[str, Member] = field(default_factory=dict)
    partitions: dict[int, int] = field(default_factory=dict)
    """Partition count of each subscribed topic."""
    targets: dict[Place, str] = field(default_factory=dict)
    """The target owner of each partition, always a current member."""
    holders: dict[Place, str] = field(default_factory=dict)
    """The current owner of each partition: the inverse of `Member.held`."""

    def told(self, place: Place) -> str | None:
        """Return a partition's owner, or None if the partition is unowned or being revoked."""
        holder = self.holders.get(place)
        return holder if holder is not None and self.targets.get(place) == holder else None


Woken = list[tuple[str, str]]
"""The (group, member) pairs whose assignment changed."""


class GroupMembership:
    """All groups of one coordinator partition. A group without members is not kept."""

    def __init__(self) -> None:
        # Iterate in sorted order when changing several groups, so that replicas assign the same generations.
        self._groups: dict[str, Group] = {}
        self._members = 0
        self._partitions = 0
        self._generation = 0
        self.last_stamp_ms = 0
        """The highest command timestamp so far."""

    # Commands

    def join(self, command: JoinGroup) -> tuple[Assigned, Woken]:
        """Add a member and rebalance. Raises LimitReached without changing the state."""
        self._check_join(command)
        group = self._groups.get(command.group)
        if group is None:
            group = self._groups[command.group] = Group()
        topics = tuple(sorted({topic for topic, _ in command.topics}))
        member = group.members.get(command.member)
        self._passed(command.stamp_ms)
        if member is None:
            member = group.members[command.member] = Member("", (), 0, self.last_stamp_ms, 0)
            self._members += 1
        member.client, member.topics, member.session_ms = command.client, topics, command.session_ms
        sizes = {topic: max(count, group.partitions.get(topic, 0)) for topic, count in command.topics}
        woken = self._rebalance(command.group, group, sizes, set() if member.generation else {command.member})
        return self._assigned(group, command.member), woken

    def leave(self, command: LeaveGroup) -> Woken:
        """Remove a member and reassign its partitions. Unknown members are ignored."""
        group = self._groups.get(command.group)
        member = group.members.pop(command.member, None) if group is not None else None
        if group is None or member is None:
            return []
        self._passed(command.stamp_ms)
        self._members -= 1
        for place in member.held:
            del group.holders[place]
        woken = self._rebalance(command.group, group, {})
        if not group.members:
            del self._groups[command.group]
        return woken

    def acknowledge(self, command: AcknowledgeAssignment) -> Woken:
        """Transfer a member's revoked partitions to their targets. Stale generations are ignored."""
        group = self._groups.get(command.group)
        member = group.members.get(command.member) if group is not None else None
        if group is None or member is None or member.generation != command.generation:
            return []
        self._passed(command.stamp_ms)
        freed = [place for place in member.held if group.targets.get(place) != command.member]
        for place in freed:
            del member.held[place], group.holders[place]
        return self._grant(command.group, group, set(), freed)

    def resize(self, command: TopicGrew) -> Woken:
        """Assign a topic's new partitions in every group that subscribes to it."""
        self._passed(command.stamp_ms)
        woken: Woken = []
        for name, group in sorted(self._groups.items()):
            if group.partitions.get(command.topic_id, command.partitions) < command.partitions:
                woken += self._rebalance(name, group, {command.topic_id: command.partitions})
        return woken

    def forget_topic(self, topic_id: int) -> Woken:
        """Remove a deleted topic from all groups."""
        woken: Woken = []
        for name, group in sorted(self._groups.items()):
            gone = [place for place in group.holders if place[0] == topic_id]
            if topic_id not in group.partitions and not gone:
                continue
            for member in group.members.values():
                member.topics = tuple(topic for topic in member.topics if topic != topic_id)
            told = {holder for place in gone if (holder := group.told(place)) is not None}
            for place in gone:
                del group.members[group.holders.pop(place)].held[place]
            woken += self._rebalance(name, group, {}, told)
        return woken

    # Queries

    def check_commit(self, command: CommitAsMember, topic_id: int, partitions: Iterable[int]) -> None:
        """Raise StaleGeneration unless the member has owned the partitions since the commit's generation."""
        group = self._groups.get(command.group)
        member = group.members.get(command.member) if group is not None else None
        if member is None:
            raise no_member(command.group, command.member)
        lost = [
            partition
            for partition in partitions
            if member.held.get((topic_id, partition), command.generation + 1) > command.generation
        ]
        if lost:
            raise StaleGeneration(
                f"{command.member} of group {command.group} does not hold the partitions {lost[:10]} "
                f"from generation {command.generation}; nothing was committed: their new owners resume "
                "from the last committed offsets",
                partitions=lost[:100],
            )

    def check_single(self, subscription: str, topic_id: int) -> None:
        """Raise StaleGeneration if a group reads the topic, because only members may then commit offsets."""
        group = self._groups.get(subscription)
        if group is not None and topic_id in group.partitions:
            raise StaleGeneration(
                f"subscription {subscription} is read by a group of {len(group.members)}; nothing was "
                "committed: only its members can commit, so join the group or stop its members first"
            )

    def assigned(self, group: str, member: str) -> Assigned:
        """Return a member's current assignment. Raises StaleGeneration for an unknown member."""
        found = self._groups.get(group)
        if found is None or member not in found.members:
            raise no_member(group, member)
        return self._assigned(found, member)

    def owes_acknowledgement(self, group: str, member: str) -> bool:
        """Return whether a member still owns a revoked partition."""
        found = self._groups.get(group)
        if found is None or member not in found.members:
            return False
        return any(found.targets.get(place) != member for place in found.members[member].held)

    @property
    def untouched(self) -> bool:
        """Whether no member has ever joined."""
        return self._generation == 0

    def group(self, name: str) -> Group | None:
        """Return a consumer group, or None if it has no members."""
        return self._groups.get(name)

    def names(self) -> list[str]:
        """Return the sorted names of all groups that have members."""
        return sorted(self._groups)

    def sessions(self) -> list[tuple[str, str, int]]:
        """Return (group, member, session_ms) for every member."""
        return [
            (name, member, group.members[member].session_ms)
            for name, group in self._groups.items()
            for member in group.members
        ]

    def topics(self) -> dict[int, int]:
        """Map each subscribed topic to the lowest partition count recorded by any group."""
        found: dict[int, int] = {}
        for group in self._groups.values():
            for topic, count in group.partitions.items():
                found[topic] = min(count, found.get(topic, count))
        return found

    # Internals

    def _check_join(self, command: JoinGroup) -> None:
        group = self._groups.get(command.group, Group())
        new = command.member not in group.members
        known = sum(group.partitions.values())
        more = sum(max(0, count - group.partitions.get(topic, 0)) for topic, count in command.topics)
        for so_far, most, what in (
            (len(self._groups) + (command.group not in self._groups), GROUPS_MAX, "groups"),
            (len(group.members) + new, GROUP_MEMBERS_MAX, "members per group"),
            (self._members + new, COORDINATED_MEMBERS_MAX, "members per coordinator"),
            (len(command.topics), MEMBER_TOPICS_MAX, "topics per member"),
            (known + more, GROUP_PARTITIONS_MAX, "partitions per group"),
            (self._partitions + more, COORDINATED_PARTITIONS_MAX, "partitions per coordinator"),
        ):
            if so_far > most:
                raise LimitReached(
                    f"{command.member} did not join {command.group}: there are at most {most:,} {what}", limit=most
                )

    def _passed(self, stamp_ms: int) -> None:
        self.last_stamp_ms = max(self.last_stamp_ms, stamp_ms)

    def _assigned(self, group: Group, member: str) -> Assigned:
        found = group.members[member]
        told = sorted(place for place in found.held if group.targets.get(place) == member)
        return Assigned(found.generation, tuple(told))

    def _rebalance(self, name: str, group: Group, sizes: dict[int, int], also: Iterable[str] = ()) -> Woken:
        """Recompute the targets and grant unowned partitions. Members in `also` always get a new generation."""
        wanted = sorted({topic for member in group.members.values() for topic in member.topics})
        self._partitions -= sum(group.partitions.values())
        known = group.partitions | sizes
        group.partitions = {topic: known[topic] for topic in wanted}
        self._partitions += sum(group.partitions.values())
        told = {place: holder for place in group.holders if (holder := group.told(place)) is not None}
        members = {member: found.topics for member, found in group.members.items()}
        group.targets = assign(members, group.partitions, group.targets, group.holders)
        changed = {holder for place, holder in told.items() if group.told(place) != holder}
        changed |= {
            holder
            for place in group.holders
            if (holder := group.told(place)) is not None and told.get(place) != holder
        }
        changed.update(also)
        return self._grant(name, group, changed & group.members.keys(), group.targets)

    def _grant(self, name: str, group: Group, changed: set[str], places: Iterable[Place]) -> Woken:
        """Grant unowned partitions to their targets, and advance the generation of each affected member."""
        free = [place for place in places if place not in group.holders and place in group.targets]
        if not changed and not free:
            return []
        self._generation += 1
        for place in free:
            taker = group.holders[place] = group.targets[place]
            group.members[taker].held[place] = self._generation
            changed.add(taker)
        for member in changed:
            group.members[member].generation = self._generation
        return [(name, member) for member in sorted(changed)]

    # Snapshots

    def snapshot(self) -> bytes:
        """Encode all groups. Equal states give equal bytes."""
        groups = []
        for name in sorted(self._groups):
            group = self._groups[name]
            numbers = {member: number for number, member in enumerate(sorted(group.members))}
            members = [
                [
                    member,
                    found.client,
                    found.topics,
                    found.session_ms,
                    found.joined_ms,
                    found.generation,
                    [number for place in sorted(found.held) for number in (*place, found.held[place])],
                ]
                for member, found in sorted(group.members.items())
            ]
            targets = [
                number for place in sorted(group.targets) for number in (*place, numbers[group.targets[place]])
            ]
            groups.append([name, sorted(group.partitions.items()), members, targets])
        return cbor2.dumps([SNAPSHOT_FORMAT, self._generation, self.last_stamp_ms, groups])

    def restore(self, state: bytes) -> None:
        """Replace the state with a snapshot. Raises NewerVersion for an unknown format."""
        form, *rest = cbor2.loads(state)
        if form != SNAPSHOT_FORMAT:
            raise NewerVersion(f"consumer groups of format {form}; this version reads {SNAPSHOT_FORMAT}")
        self._generation, self.last_stamp_ms, groups = rest
        self._groups = {}
        for name, partitions, members, targets in groups:
            group = self._groups[name] = Group(partitions=dict(partitions))
            for member, client, topics, session_ms, joined_ms, generation, held in members:
                found = Member(client, tuple(topics), session_ms, joined_ms, generation, _places(held))
                group.members[member] = found
                group.holders |= dict.fromkeys(found.held, member)
            names = [row[0] for row in members]
            group.targets = {place: names[number] for place, number in _places(targets).items()}
        self._members = sum(len(group.members) for group in self._groups.values())
        self._partitions = sum(sum(group.partitions.values()) for group in self._groups.values())


def no_member(group: str, member: str) -> StaleGeneration:
    """Build the error for a request from a client that is not in the group."""
    return StaleGeneration(
        f"{member} is not a member of group {group}, so its partitions may have been reassigned; nothing "
        "was done: join again"
    )


def _places(flat: list[int]) -> dict[Place, int]:
    """Decode a flat list of (topic, partition, number) triples."""
    return {
        (topic, partition): number
        for topic, partition, number in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
    }
