"""Decides which tiered extents are written again. No I/O.

An extent is *tiered* once the nodes have dropped their copy of its messages. A merged extent holds at most
PAGE_BYTES.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from itertools import groupby
from typing import TypeVar

from plait.tools.backup.archive.small_extents import is_small, worth_merging
from plait.wire.backup.pages import PAGE_BYTES
from plait.wire.backup.tiers import Extent

T = TypeVar("T")
SPAN_EXTENTS = 256
"""The most extents in a *span*, the unit in which a partition refers to its tiered records.

Larger spans slow down reads, because a node first downloads a span's list of extents. Smaller ones enlarge the
partition's state, by about 100 bytes each.
"""

Rewrite = list[Extent]
"""Consecutive extents that become one in a new pack. A single extent is only moved."""


def plan_rewrites(
    extents: Sequence[Extent], sparse_packs: Container[str] = (), damaged_packs: Container[str] = ()
) -> list[Rewrite]:
    """Merge runs of small extents, and move the others out of sparse (mostly unused) packs.

    Extents in damaged packs stay as they are.
    """

    def is_mergeable(extent: Extent) -> bool:
        return is_small(extent) and extent.blob.pack not in damaged_packs

    rewrites = []
    for are_mergeable, run in groupby(extents, is_mergeable):
        if are_mergeable:
            to_merge = worth_merging(list(run))
            pages = split_by_weight(to_merge, lambda extent: extent.blob.size_bytes, PAGE_BYTES)
            rewrites += [page for page in pages if len(page) > 1]

    merged = {extent.blob for rewrite in rewrites for extent in rewrite}
    for extent in extents:
        pack = extent.blob.pack
        if pack in sparse_packs and pack not in damaged_packs and extent.blob not in merged:
            rewrites.append([extent])
    return sorted(rewrites, key=lambda rewrite: rewrite[0].end)


def split_by_weight(items: Iterable[T], weight_of: Callable[[T], int], limit: int) -> list[list[T]]:
    """Split into consecutive groups that weigh at most `limit`, unless a single item weighs more."""
    groups: list[list[T]] = []
    total = 0
    for item in items:
        weight = weight_of(item)
        if not groups or total + weight > limit:
            groups.append([])
            total = 0
        groups[-1].append(item)
        total += weight
    return groups
