"""Which user each consumer group, share group, Redis group and subscription belongs to.

A *claim* gives a user a group's name on one topic, or on ALL_TOPICS. Two claims *overlap* if they have the same
name, and the same topic or ALL_TOPICS on either side. The invariant is that overlapping claims have the same user,
so the first claim wins. node/broker/auth/group_claims.py makes and releases claims.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from plait.wire.errors import LimitReached

ALL_TOPICS = ""
"""The topic of a claim on a group with members, which can read any topic."""
CLAIMS_MAX = 500_000
CLAIMS_PER_USER_MAX = 100_000


class GroupClaim(NamedTuple):
    group: str
    topic: str
    user: str


class GroupOwners:
    def __init__(self) -> None:
        self._users: dict[str, dict[str, str]] = {}  # by group and topic
        self._counts: Counter[str] = Counter()  # by user
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[GroupClaim]:
        for group, users in self._users.items():
            for topic, user in users.items():
                yield GroupClaim(group, topic, user)

    def rival(self, claim: GroupClaim) -> str:
        """Return another user who has an overlapping claim, or ""."""
        users = self._users.get(claim.group, {})
        if claim.topic == ALL_TOPICS:
            overlapping: Iterable[str] = users.values()
        else:
            overlapping = (users[topic] for topic in (claim.topic, ALL_TOPICS) if topic in users)
        return min((user for user in overlapping if user != claim.user), default="")

    def covers(self, claim: GroupClaim) -> bool:
        users = self._users.get(claim.group, {})
        return claim.user in (users.get(claim.topic), users.get(ALL_TOPICS))

    def check_room(self, user: str) -> None:
        if self._count >= CLAIMS_MAX or self._counts[user] >= CLAIMS_PER_USER_MAX:
            raise LimitReached(
                f"a user owns at most {CLAIMS_PER_USER_MAX:,} groups and subscriptions, and all users together "
                f"{CLAIMS_MAX:,}; delete some, or reserve theirs with `plait user grant --group`",
                reason="owned_groups",
            )

    def add(self, claim: GroupClaim) -> bool:
        """Return whether the claim is new and has won. LimitReached leaves the state unchanged."""
        if self.covers(claim) or self.rival(claim):
            return False
        self.check_room(claim.user)
        self._store(claim)
        return True

    def remove(self, claims: Iterable[Sequence[str]]) -> bool:
        """Remove those of the claims that exist, and return whether there were any."""
        count_before = self._count
        for group, topic, user in claims:
            users = self._users.get(group, {})
            if users.get(topic) != user:
                continue
            del users[topic]
            if not users:
                del self._users[group]
            self._counts[user] -= 1
            if not self._counts[user]:
                del self._counts[user]
            self._count -= 1
        return self._count != count_before

    def to_snapshot(self) -> dict[str, dict[str, str]]:
        return self._users

    def restore(self, users: dict[str, dict[str, str]]) -> None:
        self._users = users
        self._counts = Counter(claim.user for claim in self)
        self._count = self._counts.total()

    def _store(self, claim: GroupClaim) -> None:
        self._users.setdefault(claim.group, {})[claim.topic] = claim.user
        self._counts[claim.user] += 1
        self._count += 1
