"""The records and object names of an archive: backup formats 2 and 3 (docs/reference/backup-format.md)."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from plait.backup_protocol.operations import Omitted, Part
from plait.backup_protocol.tiers import NO_TIER, Blob, Extent, Offer, Span, Tier

FORMAT = 3
LEVEL_8_FORMAT = 2
"""Written until the cluster has feature level 9, so that version 0.3 can continue the archive."""
CHECKPOINTS = "checkpoints"
PACKS = "packs"
HOLDS = "holds"
NUMBER_DIGITS = 10
DEFINITIONS_GROUP = 0
TIER_MARK = "-g"
"""In the name of a pack that may have the only copy of a tiered record. The owner's Raft group follows it."""
SHARED_TIER_SUFFIX = f"{TIER_MARK}0"
"""Ends the name of a tier pack that several partitions share."""
_PACK_NAME = re.compile(rf"([0-9]{{{NUMBER_DIGITS}}})-[0-9a-f]{{16}}")


class SavedPart(Struct, array_like=True, frozen=True, gc=False):
    """Where a checkpoint has one Raft group."""

    part: Part
    count: int
    end: int
    state: list[Blob]
    extents: list[Extent]
    tier: Tier = NO_TIER
    """The tier in the saved state."""
    has_tier_copy: bool = False
    """Whether `extents` cover the tier too, because the nodes use another archive."""
    offer: Offer | None = None
    """Every checkpoint keeps it while the partition could accept it, so that its packs are not deleted."""

    @property
    def spans(self) -> tuple[Span, ...]:
        """The spans that a restore needs."""
        return () if self.has_tier_copy else self.tier.spans

    @property
    def offered_spans(self) -> tuple[Span, ...]:
        return self.offer.spans if self.offer else ()

    def blobs(self) -> Iterator[Blob]:
        """Yield the blobs that it names directly. Those of spans are in the spans' lists."""
        yield from self.state
        for extent in self.extents:
            yield extent.blob


Index = dict[int, SavedPart]
"""By Raft group."""


def blobs_of(index: Index) -> Iterator[Blob]:
    for saved in index.values():
        yield from saved.blobs()


class Delta(Struct, array_like=True):
    """A change of an index."""

    removed: list[int]
    changed: list[tuple[SavedPart, list[int]]]
    """Each part with only its new extents, and the `first` of each extent that it has lost."""

    @classmethod
    def between(cls, old: Index, new: Index) -> Delta:
        changed = []
        for group, saved in new.items():
            before = old.get(group)
            if before is saved:
                continue
            had = set(before.extents if before else ())
            added = [extent for extent in saved.extents if extent not in had]
            lost = sorted(extent.first for extent in had.difference(saved.extents))
            changed.append((replace(saved, extents=added), lost))
        return cls(sorted(old.keys() - new.keys()), changed)

    def apply(self, index: Index) -> None:
        for group in self.removed:
            del index[group]
        for saved, lost_firsts in self.changed:
            group = saved.part.group
            had = index[group].extents if group in index else []
            lost = set(lost_firsts)
            extents = [extent for extent in had if extent.first not in lost] + saved.extents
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
    """The last checkpoint that reused nothing. Offsets and ids are comparable only within a series."""
    reported: int
    """See `Cut.checkpoints`."""
    interval_ms: int
    pause_ms: float
    messages: int
    stored_bytes: int
    """Of all blobs that it needs."""
    uploaded_bytes: int
    omitted: list[Omitted]
    deltas: list[Blob]
    """Applied in order, they give its index."""
    lent: dict[int, int] = {}
    """Part of version 0.3's deletion rule. Format 2 passes it on, for a rollback."""
    archive_id: str = ""
    """Random, and the same in all checkpoints of a history. The three ids are empty in format 2."""
    id: str = ""
    parent_id: str = ""
    """The id of the previous checkpoint."""
    unproven_ms: int = 0
    """The sum of all changes of `time_ms` that no monotonic clock has confirmed: jumps and downtime."""
    rewinds: list[int] = []
    """The checkpoints whose time is earlier than that of the previous one."""
    anchors: list[int] = []
    """The checkpoints that may use old packs which the previous one did not use (upkeep/deletion.py)."""
    packs: list[UploadedPack] = []
    """The packs with its number."""
    damage: dict[str, str] = {}
    """Some objects that were known to be damaged, each with its problem."""
    scrubbed: str = ""
    """The last object whose contents were checked."""

    @property
    def format(self) -> int:
        return FORMAT if self.archive_id else LEVEL_8_FORMAT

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
    """Also true for what a killed upload has left of a pack."""
    return _PACK_NAME.match(name) is not None


def number_of(name: str) -> int:
    """Return the number of a checkpoint, or of the checkpoint for which a pack was written."""
    return int(name[:NUMBER_DIGITS])


def is_tier_pack(name: str) -> bool:
    return TIER_MARK in name


def format_time(time_ms: int) -> str:
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
