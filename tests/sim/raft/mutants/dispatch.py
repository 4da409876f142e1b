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
        "A queue with a single active consumer serves the consumer that attached last.",
        (edit(_ConsumerPool.active, ("min(candidates", "max(candidates")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "single active consumer switches with leases held",
        (),
        "A queue switches its single active consumer while the previous one still holds leases.",
        (edit(_ConsumerPool.active, ("if any(name != first.consumer_id", "if any(False")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "paused queues are served",
        (),
        "A paused queue delivers new messages to its consumers.",
        (edit(DeliveryPolicy._lease, ("if self.paused or not", "if not")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "consumer priority ignored",
        (),
        "The dispatcher shares messages among consumers regardless of their priorities.",
        (edit(Dispatcher._choose_in_pool, ("if not pool.ranked:", "if True:")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek skips a message",
        (),
        "A seek on a shared subscription skips the requested message.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = offset + 1")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek keeps the position",
        (),
        "A seek on a shared subscription drops its leases but does not rewind its position.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(self.end, offset)")),),
        Layer.QUEUES,
        workload="serving",
    ),
    Mutant(
        "seek starts too early",
        (),
        "A seek on a shared subscription starts a few messages before the requested one.",
        (edit(InflightWindow.reset, ("self.end = offset", "self.end = max(0, offset - 2)")),),
        Layer.QUEUES,
        workload="serving",
    ),
)
