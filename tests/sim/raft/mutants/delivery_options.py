"""Mutants of delays, TTLs, message groups, deduplication and dead-lettering."""

from __future__ import annotations

from node.clock import agreement
from node.delivery.attributes import AttributeIndex
from node.delivery.inflight_window import InflightWindow
from node.delivery.overflow import dead_letter_oldest
from node.delivery.subscription import SharedSubscription
from node.partition.browse.cursor import by_offset
from node.records.delivery_options import resolve_attributes
from node.state.dead_letter_outbox import Outbox, kept_headers
from node.state.dedup import DedupTable
from node.state.machine import PartitionState
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit

MUTANTS = (
    Mutant(
        "delay ignored",
        (),
        "A message that is to come later is placed as one that is ready.",
        (
            edit(
                SharedSubscription.add_records, ("delayed = attrs.deliver_at_ms > log_time_ms", "delayed = False")
            ),
        ),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "delays not in the snapshot",
        (),
        "The schedule is not in the snapshot: nobody knows when its messages are due.",
        (edit(AttributeIndex.snapshot, ("self.schedule.snapshot()", "DeadlineIndex().snapshot()")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "expired message leased",
        (),
        "A lease takes what it is told to, however late.",
        (edit(AttributeIndex.leasable, ("if when_ms <= log_time_ms]", "if when_ms < 0]")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "a leased message expires",
        (),
        "A message that is leased is given up when its time is over, and may be acknowledged as well.",
        (
            edit(InflightWindow.enter, ("if state.kind in FREE:", "if state.kind in (*FREE, LEASED):")),
            edit(InflightWindow.leave, ("if state.kind in FREE and", "if state.kind in (*FREE, LEASED) and")),
        ),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "message groups ignored",
        (),
        "All messages of a group can be leased at once.",
        (edit(AttributeIndex.priority_runs, ("if not ordering.group:", "if True:")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "requeue unblocks the message group",
        (),
        "The next one of a group is ready when the first one comes back.",
        (
            edit(
                SharedSubscription.requeue,
                (
                    "self.window.enter(first, last, returned(state, log_time_ms, delay_ms, count_delivery))",
                    "self.window.enter(first, last, returned(state, log_time_ms, delay_ms, count_delivery)); "
                    "self.window.advance_groups(first, last)",
                ),
            ),
        ),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "deduplication id ignored",
        (),
        "Two messages with one id are both delivered.",
        (edit(DedupTable.record, ("return original_offset", "return None")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "max_deliveries ignored",
        (),
        "A message comes back however often it was delivered.",
        (edit(SharedSubscription.requeue, ("and count_delivery", "and False")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "rejected message not dead-lettered",
        (),
        "A message that its consumer gives up does not reach the dead-letter queue.",
        (edit(SharedSubscription.dead_letter_or_discard, ("= self.rules.dead_letters", "= False")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "overflow not dead-lettered",
        (),
        "A full queue makes room, and its dead-letter queue gets nothing of that.",
        (
            edit(
                dead_letter_oldest,
                ("shared.dead_letter(first, last, UNDELIVERED, OVERFLOW)", "window.finish(first, last)"),
            ),
        ),
        Layer.QUEUES,
        workload="leases",
    ),
    Mutant(
        "peek shows acknowledged messages",
        (),
        "Who looks into a queue sees what was acknowledged.",
        (edit(by_offset, ("first = max(offset, shared.window.end)", "first = offset")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "a dead letter is moved again",
        (),
        "What is known to be in the dead-letter queue stays in the outbox.",
        (edit(Outbox.complete, ("self._waiting.popleft()", "self._waiting[0]")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "dead letter keeps its TTL",
        (),
        "A dead letter still asks for the times that it had in its own queue.",
        (edit(kept_headers, ("if name not in ONCE", "if True")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "dead letters never reach the outbox",
        (),
        "Messages that are given up are dead-letter pending for ever: the outbox does not hear of them.",
        (edit(PartitionState._after_command, ("if shared.new_dead_letters:", "if False:")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "TTL includes the delay",
        (),
        "A message expires so long after it is stored, though it could not be delivered until then.",
        (edit(resolve_attributes, ("deliver_at_ms + ttl_ms", "log_time_ms - 1 + ttl_ms // 2")),),
        Layer.QUEUES,
        workload="delivery options",
    ),
    Mutant(
        "node trusts its own clock",
        (),
        "A node uses its clock although the majority disagrees.",
        (edit(agreement.choose_time, ("if 2 * count > nodes:", "if count:")),),
        Layer.QUEUES,
        kinds=("wall jump",),
    ),
)
