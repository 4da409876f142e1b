"""Where an archive has a partition's records. Checkpoints and the partition's replicated state both store this.

From large to small:

- A `Tier` has all the spans that a partition has offloaded to the archive (object storage).
- A `Span` is a list of consecutive extents. That list is itself stored in a blob.
- An `Extent` is a range of message batches, which are stored in one blob.
- A `Blob` is a piece of a stored object, a *pack*.

The archiver changes a tier by sending the partition an `Offer`. Each accepted offer raises the tier's `version`.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter

from msgspec import Struct, msgpack
from msgspec.structs import replace

_FIRST = attrgetter("first")


class Blob(Struct, array_like=True, frozen=True, gc=False):
    """A compressed and optionally encrypted part of a pack."""

    pack: str
    start: int  # its position in the pack
    stored_bytes: int  # its length there
    size_bytes: int  # its length before compression
    digest: bytes
    """The hash of the bytes before compression."""

    @property
    def end(self) -> int:
        return self.start + self.stored_bytes


class Extent(Struct, array_like=True, frozen=True, gc=False):
    """The batches that were live from `first` to before `end`, when they were copied."""

    first: int
    end: int
    records: int
    blob: Blob
    stored_ms: int = 0
    """When the broker stored the newest batch. This and the next two fields are set only for a tiered topic."""
    timestamp_ms: int = 0
    last_id: bytes = b""
    """The last record's Redis stream ID, big-endian."""
    batches: int = 0
    """The number of batches, or 0 if version 0.3 wrote the extent."""


class Span(Struct, array_like=True, frozen=True, gc=False):
    """Consecutive extents whose records have left the nodes. `blob` holds the list of those extents."""

    first: int
    end: int
    cluster_id: str
    """The cluster whose folder has the packs. After a restore, it is the old cluster until they are copied."""
    blob: Blob
    stored_ms: int
    timestamp_ms: int
    """The highest record timestamp in its extents."""
    stored_bytes: int
    largest_bytes: int
    """The uncompressed size of the largest extent."""
    last_id: bytes


class Offer(Struct, array_like=True, frozen=True):
    """Spans to add to a tier, where they replace any that they cover. Only a tier at `version` accepts the offer.

    Logs from below feature level 9 have only spans that replace one other, with the same `first`.
    """

    version: int
    spans: tuple[Span, ...]


class Tier(Struct, array_like=True, frozen=True):
    """The offsets from `start` to before `end` are only in the archive."""

    version: int = 0
    start: int = 0
    end: int = 0
    spans: tuple[Span, ...] = ()
    restored_end: int = 0
    """Batches below this offset were restored, so their leader epochs are those of the source partition."""

    def accepting(self, offer: Offer) -> Tier:
        """Return the next version, in which each offered span replaces the spans that begin within it."""
        spans = list(self.spans)
        for offered in offer.spans:
            covered_from = bisect_left(spans, offered.first, key=_FIRST)
            covered_to = bisect_left(spans, offered.end, key=_FIRST)
            spans[covered_from:covered_to] = [offered]
        end = max([self.end, *(span.end for span in offer.spans)])
        return replace(self, version=self.version + 1, end=end, spans=tuple(spans))

    def trimmed(self, start: int) -> Tier:
        """Return the tier without the offsets below `start`."""
        if self.spans and self.spans[0].end <= start:
            return replace(self, start=start, spans=tuple(span for span in self.spans if span.end > start))
        return replace(self, start=start)

    def has_gap(self) -> bool:
        """Return whether some offset from `start` to before `end` is in no span."""
        covered_to = self.start
        for span in self.spans:
            if span.first > covered_to:
                return True
            covered_to = span.end
        return covered_to < self.end


NO_TIER = Tier()
decode_extents = msgpack.Decoder(list[Extent]).decode
