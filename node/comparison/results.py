"""What the comparisons of replicas have found, as the status and `plait cluster compare` report it."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from node.advice import Advice

MismatchState = Literal["no majority", "rebuilding", "repaired"]


class KeptCopy(Struct, frozen=True):
    node: int
    """The id of the host."""
    files: str
    """A pattern, relative to its data directory."""


class MismatchStatus(Struct, frozen=True):
    partition: str
    """Such as "jobs/0", or "catalogue"."""
    group: int
    state: MismatchState
    index: int
    sides: list[list[int]]
    """The nodes that were compared at `index`, grouped by their state."""
    leader: int
    """The node that led the group then."""
    rebuilt: list[int]
    """The nodes whose replicas are or were rebuilt."""
    copies: list[KeptCopy]
    """Where the replicas' old states are kept for inspection."""
    kept_node: int
    """The node whose replica an administrator has chosen to keep, or 0."""
    age_ms: int
    """The time since it was found."""


class UnknownGroup(Struct, frozen=True):
    partition: str
    reason: str


class LastComparison(Struct, frozen=True):
    """How the last comparison ended. Each Raft group is in exactly one of the counts."""

    age_ms: int
    equal: int
    unreplicated: int
    """Groups with one replica, which have nothing to compare."""
    different: int
    unknown: int
    """Groups that could not be compared."""
    unknown_groups: list[UnknownGroup]
    """Some of those."""


class ComparisonStatus(Struct, frozen=True):
    last: LastComparison | None = None
    late: bool = False
    """Whether no comparison has covered every group for too long."""
    mismatched: int = 0
    """The groups that were found to differ, and have not been found equal since."""
    found: int = 0
    """How many mismatches the cluster has ever had."""
    mismatches: list[MismatchStatus] = []
    """Some of the open ones, and then those that were repaired recently."""
    advice: list[Advice] = []


class ComparisonProgress(Struct, frozen=True):
    request: int
    """The number with which to ask again."""
    finished: bool
    """Whether `status.last` began after the request."""
    done: int
    total: int
    """The Raft groups in the running comparison, of which `done` need no further work."""
    status: ComparisonStatus
