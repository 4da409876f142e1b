"""Recognizes the queues that a starting node need not open, because nothing happens in them without a request."""

from __future__ import annotations

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.state.machine import PartitionState
from replication.machine.interface import KIND_MEMBERSHIP, KIND_NOOP, run_steps
from replication.raft.envelope import unwrap
from replication.storage.log import GroupLog

LOG_BYTES_MAX = 16 << 10
"""A queue with a larger log or snapshot is opened. Only an open queue takes snapshots, which free its log."""


def may_idle(topic: Topic) -> bool:
    """Return whether this is a queue with one partition that is not being restored and never deletes itself."""
    settings = topic.settings
    if not isinstance(settings, QueueSettings) or len(topic.groups) > 1 or topic.restore:
        return False
    return not (settings.exclusive or settings.auto_delete or settings.expires_ms)


async def is_empty(log: GroupLog) -> bool:
    """Replay the log of a queue's only replica, and return whether the queue is certainly empty.

    An empty queue has no TTL, delay, lease or dead letter to attend to.
    """
    try:
        entries = await log.read(log.first_index, LOG_BYTES_MAX)
        is_whole = log.snapshot_index + len(entries) == log.last_index  # false if the log exceeds LOG_BYTES_MAX
        has_large_snapshot = log.snapshot_row and log.snapshot_row.state_bytes > LOG_BYTES_MAX
        if log.damages or not is_whole or has_large_snapshot:
            return False
        if (snapshot := await log.load_snapshot()) is None:
            state = PartitionState(is_queue=True)
        else:
            _, _, envelope = snapshot
            _, encoded_state = unwrap(envelope)
            state = run_steps(PartitionState.restored(bytes(encoded_state)))
        for entry in entries:
            if entry.kind not in (KIND_NOOP, KIND_MEMBERSHIP):
                state.apply(entry)
    except Exception:  # the node then opens the queue normally, which meets the error and reports it
        return False
    # A queue that is being restored, or has expired and awaits its deletion, has work to do even if it is empty.
    has_ended_jobs = state.jobs is not None and bool(state.jobs.ledger.generations)
    return (
        not has_ended_jobs
        and state.start_offset == state.next_offset
        and not (state.imported.is_active or state.usage.expired)
    )
