"""Deliberate bugs, each of a kind that some implementation had: the checkers are to catch every one.

scripts/mutants        runs them all; docs/internals/verification.md keeps what it prints
"""

from tests.sim.raft.mutants import (
    compaction,
    delivery_options,
    dispatch,
    elections,
    fleets,
    leases,
    logs,
    members,
    nodes,
    queue_admin,
    reads,
    scripts,
    subscriptions,
    transactions,
)

MUTANTS = (
    *elections.MUTANTS,
    *logs.MUTANTS,
    *members.MUTANTS,
    *reads.MUTANTS,
    *nodes.MUTANTS,
    *fleets.MUTANTS,
    *leases.MUTANTS,
    *delivery_options.MUTANTS,
    *queue_admin.MUTANTS,
    *subscriptions.MUTANTS,
    *dispatch.MUTANTS,
    *transactions.MUTANTS,
    *compaction.MUTANTS,
    *scripts.MUTANTS,
)
"""All of them, each with a name of its own."""
