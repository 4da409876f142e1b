"""Mutants of the behaviour that the protocol gateways rely on."""

from __future__ import annotations

from node.coordinator.kafka import group_offsets
from node.delivery import visibility
from node.partition.publish import PublishHandler
from node.raft_groups import final_answers
from node.routing.accumulator import Accumulator
from node.rpc.receive import ReceiveRpc
from node.state.machine import PartitionState
from node.state.redis.stream_groups import StreamGroups
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit
from tests.unit.node.coordinator.kafka import test_group_offsets

MUTANTS = (
    Mutant(
        "stale leader refuses",
        (),
        "A leader that was replaced during a pause refuses a publish because its old state has a full queue.",
        (edit(final_answers.is_final, ("return error.reason in LASTING_REASONS", "return False")),),
        Layer.GATEWAYS,
        kinds=("paused leader",),
        workload="final answers",
    ),
    Mutant(
        "stale leader reports an empty queue",
        (),
        "A leader that was replaced during a pause answers a receive from its old state.",
        (edit(ReceiveRpc.needs_confirmation, ("return not (result.runs or result.available)", "return False")),),
        Layer.GATEWAYS,
        kinds=("paused leader",),
        workload="final answers",
    ),
    Mutant(
        "routed publish gives up during an outage",
        (),
        "A message that may be stored fails when the leader search ends, although its client would wait.",
        (edit(Accumulator._on_stall, ("not any(message.flow for message in messages)", "True")),),
        Layer.GATEWAYS,
        kinds=("outage",),
        workload="fanout",
    ),
    Mutant(
        "batch overtakes a refused one",
        (),
        "The leader accepts a pipelined batch although it refused the one before.",
        (edit(PublishHandler._follows_accepted, ("return previous in", "return True or previous in")),),
        Layer.GATEWAYS,
        workload="ordered batches",
    ),
    Mutant(
        "producers of a merged batch forgotten",
        (),
        "Replicas do not record the sequence numbers of merged publishes, so a retry is stored again.",
        (edit(PartitionState._apply_batch, ("elif envelope.flags & HAS_PRODUCERS:", "elif False:")),),
        Layer.GATEWAYS,
        workload="merged publishes",
    ),
    Mutant(
        "merged duplicate accepted",
        (),
        "The leader does not check the sequence numbers of a merged batch.",
        (edit(PublishHandler._accepts_each, ("and self._producers.are_next(", "and bool(")),),
        Layer.GATEWAYS,
        workload="merged publishes",
    ),
    Mutant(
        "cancelled consumers not in the snapshot",
        (),
        "After a restore, a cancelled consumer blocks the next single active consumer again.",
        (edit(PartitionState.restored, ('parts.get("cancelled", {})', "{}")),),
        Layer.GATEWAYS,
        workload="length limits",
    ),
    Mutant(
        "SQS message received too often",
        (),
        "A message at its maximum receive count is delivered once more before it is dead-lettered.",
        (edit(visibility.dead_letter_exhausted, (">= limit", "> limit")),),
        Layer.GATEWAYS,
        workload="visibility",
    ),
    Mutant(
        "replaced generation commits",
        (),
        "A member of a classic Kafka group commits offsets after a later generation has begun.",
        (edit(group_offsets.apply_group_offsets, ("state.classic.check_commit(", "(")),),
        Layer.GATEWAYS,
        workload="kafka groups",
        directed=test_group_offsets.test_a_member_of_a_replaced_generation_commits_nothing,
    ),
    Mutant(
        "pending entries not in the snapshot",
        (),
        "After a restore, a Redis group has lost its pending entries.",
        (edit(StreamGroups.restored, ("group.pending.put(entry_id, PendingEntry(*entry))", "pass")),),
        Layer.GATEWAYS,
        workload="redis groups",
    ),
)
