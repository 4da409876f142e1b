"""Partition assignors for consumer groups.

The default is sticky. Members that subscribe to the same topics differ by at most one partition. A partition moves
only if balance requires it. Load is balanced across all topics, so many single-partition topics are spread out
too.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping

TopicPartition = tuple[int, int]
"""A (topic id, partition) pair."""
UNIFORM, RANGE = ASSIGNORS = ("uniform", "range")
"""Kafka's names for `assign` and `assign_ranges`."""


def assign(
    members: Mapping[str, Iterable[int]],
    partitions: Mapping[int, int],
    targets: Mapping[TopicPartition, str],
    owners: Mapping[TopicPartition, str],
) -> dict[TopicPartition, str]:
    """Return the target member for each partition.

    `members` gives each member's topics, and `partitions` each topic's partition count. A partition preferably
    stays with its previous target in `targets`, or else with its current owner in `owners`.
    """
    return _Assignor(members, partitions).assign(targets, owners)


def assign_ranges(
    members: Mapping[str, Iterable[int]], partitions: Mapping[int, int]
) -> dict[TopicPartition, str]:
    """Split each topic into consecutive ranges, in the order of `members`.

    Topics with the same subscribers and partition count are split alike, as a join on their keys needs.
    """
    subscribers: dict[int, list[str]] = {}
    for name, topics in members.items():
        for topic in topics:
            subscribers.setdefault(topic, []).append(name)
    return {
        (topic, partition): names[partition * min(len(names), partitions[topic]) // partitions[topic]]
        for topic, names in subscribers.items()
        for partition in range(partitions[topic])
    }


class _Assignor:
    def __init__(self, members: Mapping[str, Iterable[int]], partitions: Mapping[int, int]) -> None:
        self._partitions = partitions
        self._held: dict[str, dict[int, set[int]]] = {name: {} for name in sorted(members)}
        self._load = dict.fromkeys(self._held, 0)
        self._members_of: dict[int, list[str]] = {topic: [] for topic in sorted(partitions)}
        for name in self._held:
            for topic in members[name]:
                if topic in self._members_of:
                    self._members_of[topic].append(name)
        self._subscribers = {topic: frozenset(names) for topic, names in self._members_of.items()}

    def assign(
        self, targets: Mapping[TopicPartition, str], owners: Mapping[TopicPartition, str]
    ) -> dict[TopicPartition, str]:
        free = self._retain(targets, owners)
        if len(set(self._subscribers.values())) == 1:  # the common case: identical subscriptions
            free += self._revoke_excess(owners)
            free = self._return_to_owners(free, owners)
            self._distribute(free)
        else:
            self._distribute(free)
            owned: dict[tuple[int, str], set[int]] = {}
            for (topic, partition), name in owners.items():
                owned.setdefault((topic, name), set()).add(partition)
            while any(self._balance_topic(topic, owned) for topic in self._members_of):
                pass
        return {
            (topic, partition): name
            for name, topics in self._held.items()
            for topic, numbers in topics.items()
            for partition in numbers
        }

    def _retain(
        self, targets: Mapping[TopicPartition, str], owners: Mapping[TopicPartition, str]
    ) -> list[TopicPartition]:
        """Keep each partition with its previously planned or current member, and return those left unassigned."""
        free: list[TopicPartition] = []
        for topic in self._members_of if self._held else ():
            for partition in range(self._partitions[topic]):
                topic_partition = (topic, partition)
                keeper = self._first_subscriber(topic, targets.get(topic_partition), owners.get(topic_partition))
                if keeper is not None:
                    self._assign_to(topic_partition, keeper)
                elif self._members_of[topic]:
                    free.append(topic_partition)
        return free

    def _first_subscriber(self, topic: int, *names: str | None) -> str | None:
        return next((name for name in names if name in self._subscribers[topic]), None)

    def _assign_to(self, topic_partition: TopicPartition, name: str) -> None:
        self._held[name].setdefault(topic_partition[0], set()).add(topic_partition[1])
        self._load[name] += 1

    def _distribute(self, free: list[TopicPartition]) -> None:
        """Assign each free partition to the least loaded subscriber."""
        heaps: dict[int, list[tuple[int, str]]] = {}
        for topic_partition in free:
            topic = topic_partition[0]
            if topic not in heaps:
                heaps[topic] = [(self._load[name], name) for name in self._members_of[topic]]
                heapq.heapify(heaps[topic])
            heap = heaps[topic]
            while heap[0][0] != self._load[heap[0][1]]:  # stale entry: another topic raised the load
                heapq.heapreplace(heap, (self._load[heap[0][1]], heap[0][1]))
            name = heap[0][1]
            self._assign_to(topic_partition, name)
            heapq.heapreplace(heap, (self._load[name], name))

    # Identical subscriptions

    def _revoke_excess(self, owners: Mapping[TopicPartition, str]) -> list[TopicPartition]:
        """Unassign and return the partitions above each member's even share, first those not handed to it yet.

        If the partitions do not divide evenly, the most loaded members keep one extra, which minimizes moves.
        """
        total = sum(self._partitions[topic] for topic in self._members_of)
        min_quota, extra = divmod(total, len(self._held))
        revoked: list[TopicPartition] = []
        by_load = sorted(self._held, key=lambda name: (-self._load[name], name))
        for number, name in enumerate(by_load):
            quota = min_quota + (number < extra)
            if self._load[name] <= quota:
                continue
            candidates = sorted(
                ((topic, number) for topic, numbers in self._held[name].items() for number in numbers),
                key=lambda topic_partition: (owners.get(topic_partition, name) == name, topic_partition),
            )
            for topic, partition in candidates[: self._load[name] - quota]:
                self._held[name][topic].remove(partition)
                revoked.append((topic, partition))
            self._load[name] = quota
        return revoked

    def _return_to_owners(
        self, free: list[TopicPartition], owners: Mapping[TopicPartition, str]
    ) -> list[TopicPartition]:
        """Give unassigned partitions back to current owners that have less than an even share. Return the rest."""
        min_quota = sum(self._partitions[topic] for topic in self._members_of) // len(self._held)
        rest: list[TopicPartition] = []
        for topic_partition in free:
            owner = owners.get(topic_partition)
            if (
                owner in self._subscribers[topic_partition[0]]
                and owner is not None
                and self._load[owner] < min_quota
            ):
                self._assign_to(topic_partition, owner)
            else:
                rest.append(topic_partition)
        return rest

    # Differing subscriptions

    def _balance_topic(self, topic: int, owned: Mapping[tuple[int, str], set[int]]) -> bool:
        """Move a topic's partitions from the most to the least loaded member, and return whether any moved.

        `owned` is the current ownership by (topic, member). Each move lowers the sum of squared loads, so the loop
        terminates.
        """
        names, moved = self._members_of[topic], False
        while len(names) > 1:
            donors = [name for name in names if self._held[name].get(topic)]
            if not donors:
                break
            donor = max(donors, key=lambda name: (self._load[name], name))
            recipient = min(names, key=lambda name: (self._load[name], name))
            if self._load[donor] < self._load[recipient] + 2:
                break
            self._move(topic, donor, recipient, owned)
            moved = True
        return moved

    def _move(self, topic: int, donor: str, recipient: str, owned: Mapping[tuple[int, str], set[int]]) -> None:
        """Move one partition, preferring one that the recipient owns, then one that the donor does not own yet.

        Set operations make this ten times faster with thousands of partitions.
        """
        assigned = self._held[donor][topic]
        recipient_owns, donor_owns = owned.get((topic, recipient), set()), owned.get((topic, donor), set())
        partition = max(assigned & recipient_owns or assigned - donor_owns or assigned)
        assigned.remove(partition)
        self._load[donor] -= 1
        self._assign_to((topic, partition), recipient)
