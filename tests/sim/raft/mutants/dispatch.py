"""Mutants of consumer selection and subscription seeks."""

from __future__ import annotations

from node.delivery.inflight_window import InflightWindow
from node.dispatch.dispatcher import Dispatcher, _ConsumerPool
from node.partition.delivery_policy import DeliveryPolicy
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit

MUTANTS = (
    Mutant(
        "the last consumer is the active one",
        (),
        "A queue with a single active consumer serves whoever came last.",
        (edit(_ConsumerPool.active, ("min(candidates", "max(candidates")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "the next consumer is active at once",
        (),
        "A queue with a single active consumer serves another one while the former still holds messages.",
        (edit(_ConsumerPool.active, ("if any(name != first.consumer_id", "if any(False")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "paused queues are served",
        (),
        "A queue that is paused gives its consumers what comes.",
        (edit(DeliveryPolicy.allowance, ("if self.paused:", "if False:")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "priorities of consumers are not looked at",
        (),
        "Consumers share what there is, whatever their priorities.",
        (edit(Dispatcher._choose_in_pool, ("if not pool.ranked:", "if True:")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "subscriptions begin one message too far",
        (),
        "A shared subscription that is sought passes over the message that was asked for.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = offset + 1")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "who seeks goes nowhere",
        (),
        "A shared subscription that is sought forgets its leases, and goes on where it was.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(self.end, offset)")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "who seeks gets what is before, too",
        (),
        "A shared subscription that is sought begins some messages too early.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(0, offset - 2)")),),
        Layer.QUEUES,
        workload="serving",
    ),
)
