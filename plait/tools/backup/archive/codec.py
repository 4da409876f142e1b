"""Compresses, encrypts and verifies an archive's blobs and checkpoints.

A stored checkpoint consists of MAGIC, a format byte, the key's id, the encoded body, and a digest of all that.
"""

from __future__ import annotations

import hmac
import os
from hashlib import sha256

import zstandard
from msgspec import DecodeError, msgpack
from xxhash import xxh3_128_digest

from plait.tools.backup.archive.errors import BackupInvalid
from plait.tools.backup.archive.format import FORMAT, FORMAT_WITHOUT_IDS, Checkpoint, numbered
from plait.wire.backup.tiers import Blob

MAGIC = b"PLAITAR"
DIGEST_BYTES = 16
KEY_ID_BYTES = 8
NONCE_BYTES = 12
_NO_KEY_ID = bytes(KEY_ID_BYTES)
_FORMAT_AT = len(MAGIC)
_KEY_ID_AT = _FORMAT_AT + 1
_BODY_AT = _KEY_ID_AT + KEY_ID_BYTES


def digest_of(data: bytes) -> bytes:
    return sha256(data).digest()[:DIGEST_BYTES]


def checksum_of(data: bytes | memoryview) -> bytes:
    """Return a fast, non-cryptographic hash. It detects damage, but must not be used to deduplicate data."""
    return xxh3_128_digest(data)


class Codec:
    """Compresses data, and also encrypts it if `key` is not empty.

    Decoding is thread-safe, and raises ValueError for corrupt data.
    """

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._key_id = hmac.digest(key, b"key id", "sha256")[:KEY_ID_BYTES] if key else _NO_KEY_ID
        self._compressor = zstandard.ZstdCompressor(1)

    def encode(self, name: str, data: bytes) -> bytes:
        """Return the stored form of a blob in the object `name`."""
        compressed = self._compressor.compress(data)
        if not self._key:
            return compressed
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce = os.urandom(NONCE_BYTES)
        return nonce + AESGCM(self._key_of(name)).encrypt(nonce, compressed, None)

    def decode_blob(self, blob: Blob, stored: memoryview) -> bytes:
        data = self._decode(blob.pack, stored, blob.size_bytes)
        # A blob does not record which of the two hashes its writer chose.
        if blob.digest != checksum_of(data) and blob.digest != digest_of(data):
            raise ValueError("wrong digest")
        return data

    def encode_checkpoint(self, checkpoint: Checkpoint) -> bytes:
        body = self.encode(numbered(checkpoint.number), msgpack.encode(checkpoint))
        data = MAGIC + bytes([FORMAT]) + self._key_id + body
        return data + digest_of(data)

    def decode_checkpoint(self, url: str, number: int, stored: bytes) -> Checkpoint:
        """Verify and decode a stored checkpoint. Raises BackupInvalid for a wrong key or a newer format."""
        data = stored[:-DIGEST_BYTES]
        if stored[-DIGEST_BYTES:] != digest_of(data):
            raise ValueError("wrong digest")
        if len(data) <= _BODY_AT or not data.startswith(MAGIC):
            raise ValueError("not a checkpoint")
        if data[_FORMAT_AT] not in (FORMAT_WITHOUT_IDS, FORMAT):  # the previous format and the current one
            raise BackupInvalid(
                f"{url} has backup format {data[_FORMAT_AT]}, and this version reads up to {FORMAT}; upgrade Plait"
            )
        self._check_key(url, data[_KEY_ID_AT:_BODY_AT])
        try:
            checkpoint = msgpack.decode(self._decode(numbered(number), data[_BODY_AT:]), type=Checkpoint)
        except DecodeError as error:
            raise ValueError("not a checkpoint") from error
        if checkpoint.number != number:
            raise ValueError("renamed")  # it is stored under another checkpoint's number
        return checkpoint

    def _check_key(self, url: str, key_id: bytes) -> None:
        if key_id == self._key_id:
            return
        if key_id == _NO_KEY_ID:
            raise BackupInvalid(f"{url} is not encrypted; give no key file, or use a new URL")
        cause = "was encrypted with another key" if self._key else "is encrypted"
        raise BackupInvalid(
            f"{url} {cause}; give the key file with which it was written, with --key-file or "
            "PLAIT_ARCHIVE_KEY_FILE, or to a node with --archive-key-file"
        )

    def _decode(self, name: str, data: bytes | memoryview, size_bytes: int | None = None) -> bytes:
        try:
            if self._key:
                from cryptography.hazmat.primitives.ciphers.aead import AESGCM

                data = AESGCM(self._key_of(name)).decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], None)
            if size_bytes is not None and size_bytes != zstandard.frame_content_size(data):
                raise ValueError("wrong size")
            return zstandard.decompress(data)
        except Exception as error:  # each library has its own exception class
            raise ValueError from error

    def _key_of(self, name: str) -> bytes:
        """Derive an object's own key, so that random nonces stay safe and objects cannot be swapped."""
        return hmac.digest(self._key, name.encode(), "sha256")
