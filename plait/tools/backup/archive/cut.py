"""Takes a *cut*, a consistent snapshot of a whole cluster, and reads its *parts*, one per Raft group."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from plait.tools.backup.archive.errors import abridged
from plait.tools.backup.archive.tasks import open_tasks
from plait.wire.backup.operations import (
    CUT_IDLE_MS,
    Batches,
    Cluster,
    Cut,
    KeepCut,
    Omitted,
    Part,
    ReadBatches,
    ReadState,
    StateChunk,
    TakeCut,
)
from plait.wire.errors import PlaitError, Unavailable

KEEP_S = CUT_IDLE_MS / 1_000 / 4
"""The interval of the heartbeats that keep a cut: a quarter of its idle timeout."""
RELEASE_S = 2
OFFSETS_TOPIC = "plait.subscriptions"
"""The internal topic that stores the consumer groups' committed offsets."""


@asynccontextmanager
async def open_cut(cluster: Cluster, skip_unavailable: bool, known_version: int = -1) -> AsyncIterator[Cut]:
    """Take a cut, whose messages the nodes keep on disk until the block ends.

    `known_version` is the version of the cluster's definitions that the caller already has, or -1.
    """
    cut = await cluster.run(TakeCut(known_version))

    async def keep() -> None:
        while True:
            await trio.sleep(KEEP_S)
            with suppress(PlaitError):  # if the cut is lost, the next read fails
                await cluster.run(KeepCut(cut.id, keeps=True))

    try:
        check_omitted(cut.omitted, skip_unavailable)
        async with open_tasks() as nursery:
            nursery.start_soon(keep)
            yield cut
            nursery.cancel_scope.cancel()
    finally:
        with trio.move_on_after(RELEASE_S, shield=True), suppress(PlaitError):
            await cluster.run(KeepCut(cut.id, keeps=False))


def check_omitted(omitted: list[Omitted], skip_unavailable: bool) -> None:
    """Raise Unavailable unless a backup may lack the `omitted` partitions, which the cut could not reach."""
    if any(partition.name == OFFSETS_TOPIC for partition in omitted):
        advice = "bring the nodes back, because committed offsets cannot be skipped"
    elif omitted and not skip_unavailable:
        advice = "bring the nodes back, or pass --skip-unavailable to back up the rest"
    else:
        return
    raise Unavailable(f"cannot read {abridged(omitted)}; no backup was written: {advice}")


async def state_chunks(cluster: Cluster, cut: Cut, part: Part) -> AsyncIterator[StateChunk]:
    """Yield a part's state in chunks. Even an empty state has one."""
    position = 0
    while True:
        chunk = await cluster.run(ReadState(cut.id, part, position))
        yield chunk
        position += len(chunk.data)
        if position >= chunk.size_bytes:
            return


async def batch_pages(cluster: Cluster, cut: Cut, part: Part, first: int, end: int) -> AsyncIterator[Batches]:
    """Yield a part's message batches from offset `first` to before `end`, one response at a time."""
    while first < end:
        batches = await cluster.run(ReadBatches(cut.id, part, first, end))
        first = batches.end
        if batches.records:
            yield batches
