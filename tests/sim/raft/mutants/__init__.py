"""Deliberate bugs, modelled on real implementations, that the checkers must catch. scripts/mutants runs them."""

from tests.sim.raft.mutants import (
    compaction,
    delivery_options,
    dispatch,
    elections,
    fleets,
    gateways,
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
    *gateways.MUTANTS,
    *scripts.MUTANTS,
)
"""All of them, each with a name of its own."""
