"""The rule that deletes from an archive, which may have the only copy of a record. No I/O.

Each span covers a range of offsets, and has a stored *list* that says where in the tier packs those records are.

`may_delete` is true only for an object that no kept checkpoint, no later checkpoint and no node can need. It reads
the needs of a few checkpoints, the *roots*, and relies on these invariants for the rest:

1. A pack has the number of the checkpoint for which it was written. No earlier checkpoint uses it.
2. A checkpoint uses only its own packs and those that the previous one uses, unless it is an *anchor*. An anchor
   may use any older tier pack, as after the restore of a deleted topic. `adds_old_spans` recognizes one.
3. A partition accepts only spans that a confirmed checkpoint has offered, or that a restore has loaded. Each
   checkpoint repeats an offer for as long as the partition can accept it.
4. A restore marks its topic as loading, then checks that its checkpoint exists, and only then uses tier packs.

Suppose that the oldest kept checkpoint is number 7. By invariants 1 and 2, a pack numbered 7 or lower is needed
only if checkpoint 7 or a later anchor needs it. By invariants 3 and 4, the nodes need no packs beyond those that
the roots need, provided that the following happened in this order:

- The checkpoints before the oldest kept one were deleted.
- A check found that no restore was running.
- The latest checkpoint was taken.

A second cluster that runs on a copy of the disks may read the same archive, although it may not add checkpoints.
It protects the tier packs that it needs by storing a *hold*.

A checkpoint's age counts only time that a monotonic clock has confirmed, so a wrong clock deletes nothing early.
"""

from __future__ import annotations

from collections.abc import Container

from msgspec import Struct

from plait.tools.backup.archive.format import (
    FORMAT_WITHOUT_IDS,
    Checkpoint,
    Index,
    is_checkpoint_name,
    is_pack_name,
    is_tier_pack,
    number_of,
)


class Expiry(Struct, frozen=True):
    """The evidence that the checkpoints before `oldest` have expired."""

    oldest: Checkpoint
    """The oldest checkpoint to keep. A restore that goes back in time by `keep_ms` would use it."""
    successor: Checkpoint
    """The checkpoint right after `oldest`."""
    latest: Checkpoint
    keep_ms: int

    def __post_init__(self) -> None:
        assert self.oldest.number + 1 == self.successor.number <= self.latest.number


class Needs(Struct, frozen=True):
    """The evidence of which packs are needed."""

    latest: Checkpoint
    """The latest root."""
    roots: frozenset[int]
    """The checkpoints whose indexes were read."""
    packs: Container[str]
    """The packs that those indexes name, and those in the lists of their tiers and offers."""
    unread_lists_up_to: int
    """The number of the newest pack with a span's list that could not be read, or 0 if all lists were read."""
    no_restore_after: int | None
    """The number of the checkpoint that was the latest when a check found no restore running, or else None.

    That check is made after the expired checkpoints have been deleted.
    """
    held_up_to: int
    """The highest number of a tier pack that a hold protects (plait/tools/backup/archive/holds.py), or 0."""


def may_delete(name: str, expiry: Expiry, needs: Needs | None = None) -> bool:
    """Decide about one checkpoint or pack. Without `needs`, every pack stays."""
    oldest = expiry.oldest
    if not is_old_enough(oldest, expiry.latest, expiry.keep_ms) or not _is_ancestor(expiry):
        return False
    if is_checkpoint_name(name):
        return number_of(name) < oldest.number
    if not is_pack_name(name):  # the archiver did not write it
        return False

    # Any pack stays unless the indexes of the oldest and the latest checkpoint were read.
    if needs is None or not needs.roots.issuperset({oldest.number, needs.latest.number}):
        return False
    assert needs.latest.number >= expiry.latest.number
    if number_of(name) > oldest.number or name in needs.packs:
        return False
    if not is_tier_pack(name):
        return True

    # A tier pack may have the only copy of a record, so every other use of it must be ruled out.
    if oldest.format == FORMAT_WITHOUT_IDS:  # version 0.3 did not record anchors
        return False
    if not needs.roots.issuperset(root_numbers(oldest.number, needs.latest)):  # an anchor was not read
        return False
    if number_of(name) <= needs.unread_lists_up_to:  # an unread list may name any pack up to its own
        return False
    if number_of(name) <= needs.held_up_to:
        return False
    if needs.latest.omitted:  # the tier of an unavailable partition is unknown
        return False
    if needs.no_restore_after is None:  # a running restore may use it
        return False
    # Only a checkpoint after that check is sure to include the topics of all finished restores.
    return needs.no_restore_after < needs.latest.number


def is_old_enough(checkpoint: Checkpoint, latest: Checkpoint, keep_ms: int) -> bool:
    """Return whether a checkpoint is so old that those before it need not be kept."""
    return latest.steady_time_ms - checkpoint.steady_time_ms >= keep_ms


def root_numbers(oldest: int, latest: Checkpoint) -> list[int]:
    """Return the roots: the oldest kept checkpoint, the latest, and the anchors between them."""
    kept_anchors = [anchor for anchor in latest.anchors if anchor > oldest]
    return sorted({oldest, latest.number, *kept_anchors})


def _is_ancestor(expiry: Expiry) -> bool:
    """Return whether the later checkpoints descend from the oldest kept one.

    They do not if that checkpoint was copied in from another archive, and then invariant 2 does not hold.
    """
    oldest = expiry.oldest
    if expiry.successor.parent_id != oldest.id:
        return False
    # Also compare the archive ids, unless a later checkpoint was a full copy instead of an increment. A full copy
    # may change the archive's id.
    latest_full_copy = expiry.latest.series  # a checkpoint number
    if oldest.number < latest_full_copy:
        return True
    return oldest.archive_id in ("", expiry.latest.archive_id)  # a checkpoint in the older format has no id


# What the writer records for this rule


def adds_old_spans(previous: Index, index: Index, cluster_id: str) -> bool:
    """Return whether the checkpoint with this `index` is an anchor.

    It is one if a partition has a span in this cluster's folder that the previous checkpoint neither had nor
    offered.
    """
    for group, saved in index.items():
        before = previous.get(group)
        if before is saved or not saved.spans:  # the partition is unchanged, or has no tier
            continue
        known = {*before.spans, *before.offered_spans} if before else set()
        if any(span.cluster_id == cluster_id and span not in known for span in saved.spans):
            return True
    return False


def unproven_ms(previous: Checkpoint, time_ms: int, steady_ms: int) -> int:
    """Return the running total of unconfirmed wall-clock time, for a new checkpoint at `time_ms`.

    Such time does not count toward expiry. `steady_ms` is what a monotonic clock has confirmed since `previous`.
    """
    apparent_ms = time_ms - previous.time_ms
    proven_ms = max(0, min(apparent_ms, steady_ms))
    return previous.unproven_ms + apparent_ms - proven_ms
