"""The records and object names of an archive: backup formats 2 and 3 (plait/tools/backup/README.md).

    checkpoint
        index: one `SavedPart` for each Raft group
            state: blobs
            extents: the messages that the nodes have too
            tier: the old messages, which only the archive has
                spans: each has a stored list of extents

Format 2, which Plait 0.3 wrote, is only read.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from plait.wire.backup.operations import Omitted, Part
from plait.wire.backup.tiers import NO_TIER, Blob, Extent, Offer, Span, Tier

FORMAT = 3
FORMAT_WITHOUT_IDS = 2
"""Checkpoints of this format have no ids, and no `anchors`."""
CHECKPOINTS = "checkpoints"
PACKS = "packs"
HOLDS = "holds"
NUMBER_DIGITS = 10
DEFINITIONS_GROUP = 0
TIER_MARK = "-g"
"""Marks the name of a *tier pack*, which may have the only copy of a record. A Raft group's id follows it."""
SHARED_TIER_SUFFIX = f"{TIER_MARK}0"
"""Ends the name of a tier pack that several partitions share."""
_PACK_NAME = re.compile(rf"([0-9]{{{NUMBER_DIGITS}}})-[0-9a-f]{{16}}")


class SavedPart(Struct, array_like=True, frozen=True, gc=False):
    """The blobs that hold one Raft group's state and messages in a checkpoint."""

    part: Part
    count: int
    """The number of the group's messages, committed offsets or Redis strings."""
    end: int
    """The offset after its last message."""
    state: list[Blob]
    extents: list[Extent]
    tier: Tier = NO_TIER
    """The tier in the saved state."""
    has_tier_copy: bool = False
    """Whether `extents` include a copy of the tier's records, because the tier is in another archive."""
    offer: Offer | None = None
    """A pending offer. Each checkpoint repeats it while it could still be accepted, so that its packs are kept."""

    @property
    def spans(self) -> tuple[Span, ...]:
        """The spans that a restore needs: none if `extents` have a copy of their records."""
        return () if self.has_tier_copy else self.tier.spans

    @property
    def offered_spans(self) -> tuple[Span, ...]:
        return self.offer.spans if self.offer else ()

    def blobs(self) -> Iterator[Blob]:
        """Yield the blobs of the state and of `extents`, but not those of the tier."""
        yield from self.state
        for extent in self.extents:
            yield extent.blob


Index = dict[int, SavedPart]
"""A checkpoint's table of contents, by Raft group."""


def blobs_of(index: Index) -> Iterator[Blob]:
    for saved in index.values():
        yield from saved.blobs()


class Delta(Struct, array_like=True):
    """A change of an index."""

    removed: list[int]
    """The Raft groups that are gone."""
    changed: list[tuple[SavedPart, list[int]]]
    """For each changed group: its entry with only the new extents, and the first offset of each removed extent."""

    @classmethod
    def between(cls, old: Index, new: Index) -> Delta:
        changed = []
        for group, saved in new.items():
            before = old.get(group)
            if before is saved:
                continue
            old_extents = set(before.extents if before else ())
            added = [extent for extent in saved.extents if extent not in old_extents]
            removed_firsts = sorted(extent.first for extent in old_extents.difference(saved.extents))
            changed.append((replace(saved, extents=added), removed_firsts))
        return cls(sorted(old.keys() - new.keys()), changed)

    def apply(self, index: Index) -> None:
        for group in self.removed:
            del index[group]
        for saved, removed_firsts in self.changed:
            group = saved.part.group
            old_extents = index[group].extents if group in index else []
            removed = set(removed_firsts)
            extents = [extent for extent in old_extents if extent.first not in removed] + saved.extents
            extents.sort(key=lambda extent: extent.first)
            index[group] = replace(saved, extents=extents)


class UploadedPack(Struct, array_like=True, frozen=True, gc=False):
    name: str
    size_bytes: int
    checksum: bytes
    """Of the whole object."""


class Checkpoint(Struct, frozen=True):
    number: int
    time_ms: int
    cluster_id: str
    plait_version: str
    series: int
    """The number of the latest full copy. Offsets and ids are comparable only within one series."""
    reported: int
    """The cluster's own count of checkpoints when this one was made.

    If the cluster later gives a lower count, its disks were rolled back.
    """
    interval_ms: int
    """The archiver's time between checkpoints, or 0 for a one-off backup."""
    pause_ms: float
    """The longest time for which a node applied no log entries while this checkpoint was taken."""
    messages: int
    stored_bytes: int
    """The stored size of all blobs that this checkpoint needs."""
    uploaded_bytes: int
    omitted: list[Omitted]
    """The partitions that were unavailable. Each keeps its entry from the previous index, if it had one."""
    deltas: list[Blob]
    """Each blob holds a `Delta`. Applied in order to an empty index, they give this checkpoint's index."""
    archive_id: str = ""
    """A random id that changes only with `--take-over`. Format 2 leaves it, `id` and `parent_id` empty."""
    id: str = ""
    parent_id: str = ""
    """The id of the previous checkpoint."""
    unproven_ms: int = 0
    """The total time that does not count toward expiry, because it may come from a wrong wall clock.

    When `time_ms` goes back, or advances more than a monotonic clock can confirm (after a clock jump or downtime),
    the difference is added here.
    """
    rewinds: list[int] = []
    """The numbers of the checkpoints whose time is earlier than their own predecessor's."""
    anchors: list[int] = []
    """The numbers of the checkpoints that began to use old tier packs again, as when a deleted topic is restored.

    The deletion of unused packs must read these checkpoints' indexes too (upkeep/deletion.py).
    """
    packs: list[UploadedPack] = []
    """The packs that were uploaded for this checkpoint."""
    damage: dict[str, str] = {}
    """Some objects that were known to be damaged, each with its problem."""
    scrubbed: str = ""
    """The last object whose contents were checked."""

    @property
    def format(self) -> int:
        return FORMAT if self.archive_id else FORMAT_WITHOUT_IDS

    @property
    def steady_time_ms(self) -> int:
        """A time that never goes back and never runs fast. Checkpoints expire by it."""
        return self.time_ms - self.unproven_ms


def numbered(number: int) -> str:
    """Return the name of a checkpoint, with which the names of its new packs begin."""
    return f"{number:0{NUMBER_DIGITS}}"


def is_checkpoint_name(name: str) -> bool:
    return len(name) == NUMBER_DIGITS and name.isascii() and name.isdecimal()


def is_pack_name(name: str) -> bool:
    """Return whether a name is that of a pack, or of the temporary file of a pack's interrupted upload."""
    return _PACK_NAME.match(name) is not None


def number_of(name: str) -> int:
    """Return the number of a checkpoint, or of the checkpoint for which a pack was written."""
    return int(name[:NUMBER_DIGITS])


def is_tier_pack(name: str) -> bool:
    return TIER_MARK in name
