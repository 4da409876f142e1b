"""Mutants of consumer selection and subscription seeks."""

from __future__ import annotations

from node.delivery.inflight_window import InflightWindow
from node.dispatch.dispatcher import Dispatcher, _ConsumerPool
from node.partition.consuming.delivery_policy import DeliveryPolicy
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
        "single active consumer switches with leases held",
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
        "consumer priority ignored",
        (),
        "Consumers share what there is, whatever their priorities.",
        (edit(Dispatcher._choose_in_pool, ("if not pool.ranked:", "if True:")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek skips a message",
        (),
        "A shared subscription that is sought passes over the message that was asked for.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = offset + 1")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek keeps the position",
        (),
        "A shared subscription that is sought forgets its leases, and goes on where it was.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(self.end, offset)")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek starts too early",
        (),
        "A shared subscription that is sought begins some messages too early.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(0, offset - 2)")),),
        Layer.QUEUES,
        workload="serving",
    ),
)
