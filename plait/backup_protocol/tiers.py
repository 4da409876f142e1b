"""Where an archive has a partition's records. Checkpoints and the partition's replicated state both store this."""

from __future__ import annotations

from msgspec import Struct, msgpack
from msgspec.structs import replace


class Blob(Struct, array_like=True, frozen=True, gc=False):
    """A compressed and optionally encrypted part of a pack."""

    pack: str
    start: int
    stored_bytes: int
    size_bytes: int
    digest: bytes
    """Of the original bytes."""


class Extent(Struct, array_like=True, frozen=True, gc=False):
    """The batches that were live from `first` to before `end`, when they were copied."""

    first: int
    end: int
    records: int
    blob: Blob
    stored_ms: int = 0
    """The latest log time. It and the following are set only for a tiered topic."""
    timestamp_ms: int = 0
    last_id: bytes = b""
    """The last record's Redis stream ID, big-endian."""


class Span(Struct, array_like=True, frozen=True, gc=False):
    """Extents whose records have left the nodes. Its blob lists them."""

    first: int
    end: int
    cluster_id: str
    """The folder of its packs. After a restore it is the source's, until the archiver has copied them."""
    blob: Blob
    stored_ms: int
    timestamp_ms: int
    stored_bytes: int
    largest_bytes: int
    last_id: bytes


class Offer(Struct, array_like=True, frozen=True):
    """Spans to add to a tier, or to replace those with the same `first`. It applies to one version only."""

    version: int
    spans: tuple[Span, ...]


class Tier(Struct, array_like=True, frozen=True):
    """The offsets from `start` to before `end` are only in the archive."""

    version: int = 0
    start: int = 0
    end: int = 0
    spans: tuple[Span, ...] = ()
    restored_end: int = 0
    """Earlier batches have the leader epochs of another partition."""

    def accepting(self, offer: Offer) -> Tier:
        spans = {each.first: each for each in (*self.spans, *offer.spans)}
        ordered, end = tuple(spans[each] for each in sorted(spans)), max([self.end, *(e.end for e in offer.spans)])
        return replace(self, version=self.version + 1, end=end, spans=ordered)

    def trimmed(self, start: int) -> Tier:
        if self.spans and self.spans[0].end <= start:
            return replace(self, start=start, spans=tuple(each for each in self.spans if each.end > start))
        return replace(self, start=start)


NO_TIER = Tier()
decode_extents = msgpack.Decoder(list[Extent]).decode
