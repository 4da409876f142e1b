"""Checks delivery times against what docs/reference/queues.md promises of a rate limit."""

from collections.abc import Sequence

PERMIT_S = 0.5
"""How long after its permit a message may be leased."""


def excess(times_s: Sequence[float], rate_per_s: float, delay_s: float = 0.01) -> float:
    """Return by how many deliveries the worst period exceeds the limit, or 0.

    `delay_s` is how long a delivery may take to be seen.
    """
    worst = 0.0
    ordered = sorted(times_s)
    for first, began_s in enumerate(ordered):
        for count, ended_s in enumerate(ordered[first:], start=1):
            allowed = max(1, rate_per_s) + rate_per_s * (ended_s - began_s + PERMIT_S + delay_s)
            worst = max(worst, count - allowed)
    return worst
