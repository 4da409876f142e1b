"""The generated log of each state machine, by seed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from tests.snapshots.logs.catalogue import CatalogueLog
from tests.snapshots.logs.coordinator import CoordinatorLog
from tests.snapshots.logs.jobs import JobLog
from tests.snapshots.logs.strings import StringsLog
from tests.snapshots.logs.topics import TopicLog
from tests.snapshots.machines import MACHINES
from tests.snapshots.twins import Twin, run_twins

LOGS = {
    "queue": JobLog,
    "topic": TopicLog,
    "catalogue": CatalogueLog,
    "coordinator": CoordinatorLog,
    "strings": StringsLog,
}
ENTRIES = 400

SMALL_SIZES = {
    # Layouts: blocks, chunks and steps
    "node.structures.run_map.BLOCK_BOUNDARIES_MAX": 4,
    "node.structures.incremental_free.BLOCK_COST": 4,
    "node.structures.ranges.BLOCK_EDGES_MAX": 4,
    "node.structures.packed_ranges.BLOCK_EDGES_MAX": 4,
    "node.structures.sorted_ints.BLOCK_NUMBERS_MAX": 4,
    "node.delivery.message_groups.LIST_RECORDS_MAX": 3,
    "node.delivery.purge.PURGE_RUNS_MAX": 3,
    "node.redis_strings.state.BUCKETS_PER_STEP": 2,
    "node.structures.numbering.SHARD_VALUES": 2,
    "replication.machine.snapshot_encoding.SMALL_STEPS": 20,
    "replication.machine.snapshot_encoding.STEP_BYTES": 64,
    "replication.machine.snapshot_rows.CHUNK_ROWS": 2,
    "replication.machine.snapshot_rows.SORT_CHUNK_KEYS": 2,
    "cluster.catalogue.look_ahead.PLAN_STEP_TOPICS": 2,
    "cluster.catalogue.look_ahead.WIDE_PARTITIONS": 2,
    "cluster.catalogue.topics.PLAN_STEP_TOPICS": 2,
    # Limits, at which the oldest item is forgotten or a command is refused
    "node.state.compaction.PASSES_MAX": 3,
    "node.state.dead_letter_outbox.ERRORS_BYTES_MAX": 300,
    "node.state.dedup.EXPIRE_IDS_MAX": 1,
    "node.state.forward_dedup.FORWARD_WINDOW": 8,
    "node.state.forward_dedup.SENDERS_MAX": 3,
    "node.state.jobs.ledger.GENERATION_BYTES_MIN": 300,
    "node.state.jobs.ledger.GENERATION_ROWS_MAX": 4,
    "node.state.jobs.tracker.STALE_REPORTS_MAX": -20,
    "node.state.producers.PRODUCERS_MAX": 4,
    "node.state.redis.request_results.REQUESTS_MAX": 6,
    "node.state.redis.request_results.RESULTS_BYTES_MAX": 200,
    "node.state.redis.stream_idempotence.TOKENS_MAX": 4,
    "node.state.time_index.POINTS_MAX": 24,
    "node.state.time_index.INTERVALS": 2,
    "cluster.catalogue.archives.ARCHIVES_MAX": 2,
    "cluster.catalogue.redis_keys.OUTCOMES_BYTES_MAX": 1_500,
    "cluster.consumer_groups.kafka.classic.EMPTY_GROUPS_KEPT_UNTIL": 3,
    "cluster.exchanges.attributes.TOTAL_BYTES_MAX": 100,
    "cluster.model.nodes.REMOVED_MAX": 2,
    "cluster.transactions.fences.CLEANUP_BATCH": 1,
    "cluster.transactions.table.TRANSACTION_IDS_MAX": 3,
}
"""With these, a short log reaches the code that otherwise takes thousands of entries."""


@contextmanager
def sizes_for(seed: int) -> Iterator[None]:
    """Use the small sizes for odd seeds, and the real ones for even seeds."""
    with ExitStack() as stack:
        if seed % 2:
            for name, size in SMALL_SIZES.items():
                stack.enter_context(patch(name, size))
        yield


def check_seed(kind: str, seed: int) -> Twin:
    with sizes_for(seed):
        return run_twins(MACHINES[kind], lambda machine: LOGS[kind](machine.state, seed).entries(ENTRIES), seed)
