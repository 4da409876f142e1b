"""Reads, writes and verifies a backup directory. The format is in docs/reference/backup-format.md."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from io import BufferedReader
from pathlib import Path
from typing import Any, BinaryIO

import cbor2
import msgspec

from plait.cli.common.output import Progress
from plait.wire.errors import PlaitError

FORMAT = 1
MANIFEST = "manifest.json"
DEFINITIONS = "definitions.cbor"
OFFSETS = "offsets.cbor"
MESSAGES = "messages.cbor"
FILES = (MANIFEST, DEFINITIONS, OFFSETS, MESSAGES)
CHECKSUMS = "SHA256SUMS"
"""Written last, so a backup without it is partial."""
CHUNK_BYTES = 1 << 20

Entry = dict[str, Any]
"""A definition, or a group's offsets in one topic. The broker encodes and validates entries."""


class BackupInvalid(PlaitError):
    """A directory cannot be used for, or as, a backup."""

    code = "backup_invalid"


class Section(msgspec.Struct, frozen=True):
    """One partition's pages in MESSAGES."""

    name: str
    partition: int
    start_bytes: int
    size_bytes: int
    messages: int


class Manifest(msgspec.Struct, frozen=True):
    format: int
    id: str
    plait_version: str
    cluster_id: str
    started: str
    finished: str
    counts: dict[str, int]
    """The number of entries of each type, and of messages."""
    partitions: list[Section]


@contextmanager
def new_backup(directory: Path) -> Iterator[None]:
    """Create a private directory with empty files, and remove them if the block fails. Raises BackupInvalid."""
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise BackupInvalid(f"{directory} exists and is not an empty directory; choose a new one")
    directory.mkdir(0o700, parents=True, exist_ok=True)
    _create(directory / MANIFEST)  # fails if another backup has just taken the directory
    try:
        for name in FILES[1:]:
            _create(directory / name)
        yield
    except BaseException:
        for name in (CHECKSUMS, *FILES):
            with suppress(OSError):
                (directory / name).unlink()
        raise


def complete(directory: Path, manifest: Manifest) -> None:
    """Write the manifest, sync all files, and then write the checksums."""
    (directory / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(manifest)) + b"\n")
    for name in FILES:
        _sync(directory / name)
    lines = [f"{digest}  {name}\n" for name, digest in _digests(directory, "checksums")]
    _create(directory / CHECKSUMS)
    (directory / CHECKSUMS).write_bytes("".join(lines).encode())
    _sync(directory / CHECKSUMS)
    if os.name == "posix":
        _sync(directory, os.O_RDONLY)
        _sync(directory.resolve().parent, os.O_RDONLY)


def verify(directory: Path) -> Manifest:
    """Read the whole backup and return its manifest. Raises BackupInvalid."""
    if not (directory / MANIFEST).is_file():
        raise BackupInvalid(f"{directory} has no {MANIFEST}; pass a directory that `plait backup` wrote")
    text = (directory / MANIFEST).read_bytes()
    with suppress(ValueError, msgspec.DecodeError):  # the checksum reports damage
        if (found := msgspec.json.decode(text, type=_Versioned).format) != FORMAT:
            raise BackupInvalid(
                f"{directory} has backup format {found}, and this version reads format {FORMAT}; upgrade Plait"
            )
    for name in (CHECKSUMS, *FILES):
        if not (directory / name).is_file():
            raise BackupInvalid(f"{directory} is a partial backup: {name} is missing; use another backup")
    expected = (directory / CHECKSUMS).read_bytes().splitlines()
    for name, digest in _digests(directory, "verifying"):
        if f"{digest}  {name}".encode() not in expected:
            raise BackupInvalid(f"{directory} is damaged: {name} does not match {CHECKSUMS}; use another backup")
    try:
        return msgspec.json.decode(text, type=Manifest)
    except (ValueError, msgspec.DecodeError) as error:
        raise BackupInvalid(f"{directory} is damaged: {MANIFEST} is invalid ({error}); use another backup")


def read_items(file: BufferedReader, end_bytes: int | None = None) -> Iterator[Any]:
    """Decode a CBOR sequence from the file's position to `end_bytes`, or to its end. Raises BackupInvalid."""
    while file.peek(1) and (end_bytes is None or file.tell() < end_bytes):
        try:
            yield cbor2.load(file)
        except cbor2.CBORError as error:
            raise BackupInvalid(f"the backup has invalid CBOR ({error}); use another backup")


def write_item(file: BinaryIO, item: object) -> None:
    file.write(cbor2.dumps(item))


class _Versioned(msgspec.Struct):
    format: int


def _digests(directory: Path, label: str) -> list[tuple[str, str]]:
    digests = []
    with Progress(label, sum((directory / name).stat().st_size for name in FILES), "bytes") as progress:
        for name in FILES:
            digest = sha256()
            with (directory / name).open("rb") as file:
                while chunk := file.read(CHUNK_BYTES):
                    digest.update(chunk)
                    progress.advance(len(chunk))
            digests.append((name, digest.hexdigest()))
    return digests


def _create(path: Path) -> None:
    path.touch(0o600, exist_ok=False)


def _sync(path: Path, flags: int = os.O_RDWR) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
