"""One delivery on its way through a worker, and what surrounds it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from plait.client.client import Client
from plait.client.messages.leases import Settlement
from plait.client.queues.consumer import Consumer
from plait.worker.calls import Call
from plait.worker.hooks import Hook
from plait.worker.job_tasks import JobTasks
from plait.worker.loop_portal import LoopPortal
from plait.worker.messages import HandlerMessage
from plait.worker.progress import ProgressThrottle
from plait.worker.threads import Threads


@dataclass(slots=True)
class Run:
    """A delivery, from when it gets a slot until it is settled."""

    consumer: Consumer
    message: HandlerMessage
    tasks: JobTasks
    number: int = 1
    """The number of the attempt."""
    crashes: int = 0
    """The deliveries in a row before this one that ended in a crash or a lease timeout."""
    has_slot: bool = True
    is_exhausted: bool = False
    is_attempted: bool = False
    calls: list[Call] = field(default_factory=list)
    """The threads and the task that the attempt has started."""
    name: str = ""
    """The handler's or the task's."""
    began_s: float = field(default_factory=time.monotonic)
    is_running: bool = False
    waited_s: float | None = None
    """From when the message was due until its first attempt began."""
    progress: ProgressThrottle | None = None
    ack: Settlement | None = None
    """Set once the handler has succeeded. The broker has yet to confirm it."""


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What all handlers of a running worker share."""

    client: Client
    portal: LoopPortal
    threads: Threads
    error_hooks: Sequence[Hook]
