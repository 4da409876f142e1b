"""The objects of an archive, which is backup format 2 (docs/reference/backup-format.md)."""

from __future__ import annotations

import hmac
import os
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from hashlib import sha256

import zstandard
from msgspec import Struct, msgpack
from msgspec.structs import replace
from xxhash import xxh3_128_digest

from plait.archive.errors import BackupInvalid
from plait.backup_protocol.operations import Omitted, Part
from plait.backup_protocol.tiers import NO_TIER, Blob, Extent, Offer, Span, Tier

FORMAT = 2
MAGIC = b"PLAITAR"
CHECKPOINTS, PACKS = "checkpoints", "packs"
NUMBER_DIGITS = 10
DIGEST_BYTES, KEY_ID_BYTES, NONCE_BYTES = 16, 8, 12


class SavedPart(Struct, array_like=True, frozen=True, gc=False):
    part: Part
    count: int
    end: int
    state: list[Blob]
    extents: list[Extent]
    tier: Tier = NO_TIER
    """That of its state."""
    has_tier_copy: bool = False
    """Whether `extents` cover the tier too, because the nodes use another archive."""
    offer: Offer | None = None
    """Every checkpoint keeps it while the partition could accept it, so that its packs are not deleted."""

    @property
    def spans(self) -> tuple[Span, ...]:
        """Those that a restore needs."""
        return () if self.has_tier_copy else self.tier.spans

    def blobs(self) -> Iterator[Blob]:
        yield from self.state
        yield from (each.blob for each in self.extents)


Index = dict[int, SavedPart]
"""By Raft group."""


class Delta(Struct, array_like=True):
    """A change of an index."""

    removed: list[int]
    changed: list[tuple[SavedPart, list[int]]]
    """Each part with only its new extents, and the `first` of each extent that it has lost."""

    @classmethod
    def between(cls, old: Index, new: Index) -> Delta:
        changed = []
        for group, saved in new.items():
            if (before := old.get(group)) is not saved:
                had = set(before.extents if before else ())
                lost = sorted(each.first for each in had.difference(saved.extents))
                changed.append((replace(saved, extents=[each for each in saved.extents if each not in had]), lost))
        return cls(sorted(old.keys() - new.keys()), changed)

    def apply(self, index: Index) -> None:
        for group in self.removed:
            del index[group]
        for saved, firsts in self.changed:
            before, lost = index.get(saved.part.group), set(firsts)
            kept = [each for each in before.extents if each.first not in lost] if before else []
            index[saved.part.group] = replace(saved, extents=sorted(kept + saved.extents, key=lambda e: e.first))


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
    """By Raft group: the last checkpoint in which a restored topic used that group's packs."""


def digest_of(data: bytes) -> bytes:
    return sha256(data).digest()[:DIGEST_BYTES]


def checksum_of(data: bytes) -> bytes:
    """Replaces the digest of a tiered topic's blobs, which are often read and never looked up by content."""
    return xxh3_128_digest(data)


def numbered(number: int) -> str:
    """Return the name of a checkpoint, with which the names of its new packs begin."""
    return f"{number:0{NUMBER_DIGITS}}"


def owner_of(pack: str) -> int:
    """Return the Raft group of the tiered partition that has a pack to itself, or 0."""
    return int(owner) if (owner := pack.partition("-g")[2]).isdecimal() else 0


def format_time(time_ms: int) -> str:
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=time_ms)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Codec:
    """Compresses, and with a key encrypts. Decoding is thread-safe, and raises ValueError for changed data."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._key_id = hmac.digest(key, b"key id", "sha256")[:KEY_ID_BYTES] if key else bytes(KEY_ID_BYTES)
        self._compressor = zstandard.ZstdCompressor(1)

    def encode(self, name: str, data: bytes) -> bytes:
        data = self._compressor.compress(data)
        if self._key:
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM

            nonce = os.urandom(NONCE_BYTES)
            data = nonce + AESGCM(self._key_of(name)).encrypt(nonce, data, None)
        return data

    def decode(self, name: str, data: bytes | memoryview, size_bytes: int | None = None) -> bytes:
        try:
            if self._key:
                from cryptography.hazmat.primitives.ciphers.aead import AESGCM

                data = AESGCM(self._key_of(name)).decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], None)
            if size_bytes not in (None, zstandard.frame_content_size(data)):
                raise ValueError("wrong size")
            return zstandard.decompress(data)
        except Exception as error:  # each library has its own class
            raise ValueError from error

    def encode_checkpoint(self, checkpoint: Checkpoint) -> bytes:
        body = self.encode(numbered(checkpoint.number), msgpack.encode(checkpoint))
        data = MAGIC + bytes([FORMAT]) + self._key_id + body
        return data + digest_of(data)

    def decode_checkpoint(self, url: str, number: int, data: bytes) -> Checkpoint:
        """Raises BackupInvalid for a wrong key or a newer format."""
        data, digest, start = data[:-DIGEST_BYTES], data[-DIGEST_BYTES:], len(MAGIC) + 1
        if digest != digest_of(data) or len(data) <= start or not data.startswith(MAGIC):
            raise ValueError
        if (found := data[len(MAGIC)]) != FORMAT:
            raise BackupInvalid(f"{url} has backup format {found}, and this version reads {FORMAT}; upgrade Plait")
        if (key_id := data[start : start + KEY_ID_BYTES]) != self._key_id:
            if not any(key_id):
                raise BackupInvalid(f"{url} is not encrypted; give no key file, or use a new URL")
            cause = "was encrypted with another key" if self._key else "is encrypted"
            raise BackupInvalid(
                f"{url} {cause}; give the key file with which it was written, with --key-file or "
                "PLAIT_ARCHIVE_KEY_FILE"
            )
        return msgpack.decode(self.decode(numbered(number), data[start + KEY_ID_BYTES :]), type=Checkpoint)

    def _key_of(self, name: str) -> bytes:
        """Each object has its own key, so that random nonces stay safe and objects cannot be swapped."""
        return hmac.digest(self._key, name.encode(), "sha256")
