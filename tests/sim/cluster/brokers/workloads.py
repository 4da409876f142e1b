"""Chooses a run's client workload: a mix of features, or a single one in the queues layer.

The workload is drawn separately from the plan, so saved plans stay valid.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from tests.history.admin_clients import Redriver
from tests.history.delivery_options import (
    DELIVERY_PROGRAMS,
    BatchOptionsPublisher,
    OptionsConsumer,
    OptionsPublisher,
)
from tests.history.programs import EVERYDAY, GROUP, SUBSCRIPTION, Consumer, Mix, Publisher, Streamer
from tests.sim.cluster.plan import Plan

OPTIONS_SHARE = 0.4
"""Share of the runs that have a queue with messages that ask for something."""
AUDIT_EVERY = 7
"""Of so many runs one has a shared subscription of the topic: none whose seed is kept for something else."""
SOFT_EVERY = 13
"""Of so many runs one has a queue with soft leases: again none whose seed is kept."""
READY_LIMITS_EVERY = 11
"""Of so many runs two have a queue with AMQP's length limits: again none whose seed is kept."""


@dataclass(frozen=True, slots=True)
class Workload:
    """Of one run, besides what its shape says of transactions, compaction and serving."""

    plain: Mix = ()
    """Programs of the plain topic and queue; none: these are not there."""
    subscriptions: tuple[str, ...] = ()
    """Those that they read the topic by."""
    delivery_options: Mix = ()
    """Programs of the queue with messages that ask for something; none: it is not there."""
    soft: bool = False
    """The plain queue has soft leases."""
    audit: bool = False
    """The topic has a shared subscription."""


def limits_ready(plan: Plan) -> bool:
    return plan.seed % READY_LIMITS_EVERY in (0, 3)


def workload_of(plan: Plan) -> Workload:
    """The same for the same plan."""
    seed = plan.seed
    match plan.shape.workload:
        case "delivery options":
            return Workload(
                delivery_options=((OptionsConsumer, OptionsPublisher), (OptionsConsumer, BatchOptionsPublisher))
            )
        case "redrives":
            return Workload(
                delivery_options=(
                    (OptionsConsumer, OptionsPublisher),
                    (OptionsConsumer, OptionsPublisher, Redriver),
                )
            )
        case "leases":
            return Workload(((Publisher, Consumer), (Streamer, Consumer)), soft=seed % 3 == 0, audit=True)
        case "serving":
            return Workload(((Consumer,), (Publisher,)))
        case "transactions" | "compaction":
            return Workload()
    has_options = Random(f"{seed} wishes").random() < OPTIONS_SHARE  # stored plans depend on this text
    return Workload(
        EVERYDAY,
        (SUBSCRIPTION, GROUP),
        delivery_options=DELIVERY_PROGRAMS if has_options else (),
        soft=seed % SOFT_EVERY == SOFT_EVERY - 3,
        audit=seed % AUDIT_EVERY == 1,
    )
