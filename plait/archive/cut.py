"""Takes a consistent cut of a cluster, and reads its parts."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from plait.archive.errors import abridged
from plait.archive.tasks import open_tasks
from plait.backup_protocol.operations import (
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

KEEP_S = CUT_IDLE_MS / 4_000
RELEASE_S = 2
OFFSETS_TOPIC = "plait.subscriptions"


@asynccontextmanager
async def open_cut(cluster: Cluster, skip_unavailable: bool, known_version: int = -1) -> AsyncIterator[Cut]:
    """The nodes keep the cut's messages on disk until the block ends."""
    cut = await cluster.run(TakeCut(known_version))

    async def keep() -> None:
        while True:
            await trio.sleep(KEEP_S)
            with suppress(PlaitError):  # a read reports a lost cut
                await cluster.run(KeepCut(cut.id, True))

    try:
        check_omitted(cut.omitted, skip_unavailable)
        async with open_tasks() as nursery:
            nursery.start_soon(keep)
            yield cut
            nursery.cancel_scope.cancel()
    finally:
        with trio.move_on_after(RELEASE_S, shield=True), suppress(PlaitError):
            await cluster.run(KeepCut(cut.id, False))


def check_omitted(omitted: list[Omitted], skip_unavailable: bool) -> None:
    has_offsets = any(each.name == OFFSETS_TOPIC for each in omitted)
    if has_offsets or (omitted and not skip_unavailable):
        advice = (
            "because committed offsets cannot be skipped"
            if has_offsets
            else "or pass --skip-unavailable to back up the rest"
        )
        raise Unavailable(
            f"cannot read {abridged(omitted)}; no backup was written: bring the nodes back, {advice}"
        )


async def state_chunks(cluster: Cluster, cut: Cut, part: Part) -> AsyncIterator[StateChunk]:
    """Yield at least one chunk."""
    position, size_bytes = 0, 1
    while position < size_bytes:
        chunk = await cluster.run(ReadState(cut.id, part, position))
        position, size_bytes = position + len(chunk.data), chunk.size_bytes
        yield chunk


async def batch_pages(cluster: Cluster, cut: Cut, part: Part, first: int, end: int) -> AsyncIterator[Batches]:
    while first < end:
        batches = await cluster.run(ReadBatches(cut.id, part, first, end))
        first = batches.end
        if batches.records:
            yield batches
