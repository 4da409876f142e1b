"""The catalogue commands that move a partition's replicas."""

from __future__ import annotations

from cluster.model.command_table import CATALOGUE, command
from cluster.model.commands import Reassign


@command(CATALOGUE, 360, since=7)
class RequestMove(Reassign, frozen=True):
    """An administrator's reassignment. Rebalancing does not undo it. It can be cancelled until it completes."""

    replicas: int
    """How many nodes the administrator listed, or 0 to cancel the move in progress."""
    # The nodes themselves are in the inherited `places`, which a cancellation ignores. The count is kept as the
    # assignment's `requested`, which marks the placement as the administrator's.


@command(CATALOGUE, 432, since=9)
class ExplainedMove(Reassign, frozen=True):
    """The controller's reassignment of a partition."""

    reason: str
    """A `Reason` of cluster/placement/reasons.py."""
