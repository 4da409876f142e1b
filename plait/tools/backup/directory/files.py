"""Reads, writes and verifies a backup directory. The format is in plait/tools/backup/README.md."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from io import BufferedReader, BytesIO
from pathlib import Path
from typing import Any, BinaryIO

import cbor2
import msgspec

from plait.common.progress import Progress
from plait.common.times import format_time
from plait.tools.backup.archive.backends.directory import sync
from plait.tools.backup.archive.errors import BackupInvalid, abridged
from plait.wire import Buffer
from plait.wire.backup.entries import Entry, to_entry
from plait.wire.backup.operations import Omitted

FORMAT = 1
MANIFEST = "manifest.json"
DEFINITIONS = "definitions.cbor"
OFFSETS = "offsets.cbor"
MESSAGES = "messages.cbor"
FILES = (MANIFEST, DEFINITIONS, OFFSETS, MESSAGES)
CHECKSUMS = "SHA256SUMS"
"""Written last, so a backup without it is partial."""
CHUNK_BYTES = 1 << 20
_CHECKSUM_LINE = r"(?m)^([0-9a-f]{64}) [ *](?:\./)?(.+)$"
"""A line as `sha256sum` writes it: the digest, a mark for text or binary mode, and the file's name."""


class Section(msgspec.Struct, frozen=True):
    """Where MESSAGES has one partition's pages: the encoded pieces of its messages and its snapshot."""

    name: str
    partition: int
    start_bytes: int
    size_bytes: int
    messages: int


class Manifest(msgspec.Struct, frozen=True):
    format: int
    id: str
    """A random id by which a resumed restore recognizes this backup."""
    plait_version: str
    cluster_id: str
    started: str
    finished: str
    counts: dict[str, int]
    """The number of entries of each type, and of messages."""
    partitions: list[Section]
    omitted: list[Omitted] = []
    """The partitions that `--skip-unavailable` left out."""


@contextmanager
def new_backup(directory: Path) -> Iterator[None]:
    """Create a private directory with empty files, and remove them if the block fails. Raises BackupInvalid."""
    existed = directory.exists()
    if existed:
        _check_empty(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    try:
        _create(directory / MANIFEST)  # serves as a lock, because only one process can create it
    except FileExistsError:
        raise BackupInvalid(f"another backup is writing to {directory}; choose a new directory") from None
    try:
        for name in (DEFINITIONS, OFFSETS, MESSAGES):
            _create(directory / name)
        yield
    except BaseException:
        for name in (CHECKSUMS, *FILES):
            with suppress(OSError):
                (directory / name).unlink()
        if not existed:
            with suppress(OSError):
                directory.rmdir()
        raise


def complete(directory: Path, manifest: Manifest) -> None:
    """Write the manifest, sync all files, and then write the checksums."""
    (directory / MANIFEST).write_bytes(msgspec.json.format(msgspec.json.encode(manifest)) + b"\n")
    for name in FILES:
        sync(directory / name)
    lines = [f"{digest}  {name}\n" for name, digest in _digests(directory, label="checksums")]
    _create(directory / CHECKSUMS)
    (directory / CHECKSUMS).write_bytes("".join(lines).encode())
    sync(directory / CHECKSUMS)
    if os.name == "posix":
        sync(directory, os.O_RDONLY)
        sync(directory.resolve().parent, os.O_RDONLY)


def verify(directory: Path) -> Manifest:
    """Read the whole backup and return its manifest. Raises BackupInvalid."""
    if not (directory / MANIFEST).is_file():
        raise BackupInvalid(_why_no_backup(directory))
    manifest_json = (directory / MANIFEST).read_bytes()
    # Check the format first, because a newer one may have other files.
    with suppress(ValueError, msgspec.DecodeError):  # a damaged manifest is reported below
        stored_format = msgspec.json.decode(manifest_json, type=_Versioned).format
        if stored_format != FORMAT:
            raise BackupInvalid(
                f"{directory} has backup format {stored_format}, and this version reads format {FORMAT}; "
                "upgrade Plait"
            )
    for name in (CHECKSUMS, *FILES):
        if not (directory / name).is_file():
            raise BackupInvalid(f"{directory} is a partial backup: {name} is missing; use another backup")
    checksum_text = (directory / CHECKSUMS).read_text("ascii", errors="replace")
    expected = {name: digest for digest, name in re.findall(_CHECKSUM_LINE, checksum_text)}
    missing = [name for name in FILES if name not in expected]
    if missing:
        raise BackupInvalid(
            f"{directory} is damaged: {CHECKSUMS} has no line for {missing[0]}; use another backup"
        )
    for name, digest in _digests(directory, label="verifying"):
        if digest != expected[name]:
            raise BackupInvalid(f"{directory} is damaged: {name} does not match {CHECKSUMS}; use another backup")
    try:
        return msgspec.json.decode(manifest_json, type=Manifest)
    except (ValueError, msgspec.DecodeError) as error:
        raise BackupInvalid(f"{directory} is damaged: {MANIFEST} is invalid ({error}); use another backup")


def read_items(file: BufferedReader, end_bytes: int | None = None) -> Iterator[Any]:
    """Decode a CBOR sequence from the file's position to `end_bytes`, or to its end. Raises BackupInvalid."""
    while file.peek(1) and (end_bytes is None or file.tell() < end_bytes):
        try:
            yield cbor2.load(file)
        except cbor2.CBORError as error:
            raise BackupInvalid(f"the backup has invalid CBOR ({error}); use another backup")


def decode_items(data: Buffer) -> list[object]:
    return list(read_items(BufferedReader(BytesIO(data))))


def checked_entry(item: object) -> Entry:
    """Convert a decoded CBOR item to an entry.

    Raises BackupInvalid, also for an unknown field, because ignoring it would lose a setting.
    """
    try:
        return to_entry(item)
    except msgspec.ValidationError as error:
        raise BackupInvalid(f"an entry is invalid or from a newer version ({error}); upgrade Plait") from None


def decode_entries(data: Buffer) -> list[Entry]:
    return [checked_entry(item) for item in decode_items(data)]


def read_entries(directory: Path, name: str) -> Iterator[Entry]:
    with (directory / name).open("rb") as file:
        yield from map(checked_entry, read_items(file))


def read_pages(directory: Path, section: Section) -> Iterator[bytes]:
    with (directory / MESSAGES).open("rb") as file:
        file.seek(section.start_bytes)
        yield from read_items(file, section.start_bytes + section.size_bytes)


def format_now() -> str:
    return format_time(time.time_ns() // 1_000_000, "seconds")


def write_item(file: BinaryIO, item: object) -> None:
    file.write(cbor2.dumps(item))


class _Versioned(msgspec.Struct):
    format: int


def _check_empty(directory: Path) -> None:
    if not directory.is_dir():
        raise BackupInvalid(f"{directory} is not a directory; choose a new directory")
    names = {path.name for path in directory.iterdir()} - {"lost+found"}
    if {MANIFEST, CHECKSUMS} <= names:
        raise BackupInvalid(f"{directory} already holds a backup; choose a new directory")
    has_only_backup_files = names.issubset(FILES)
    if names and has_only_backup_files:
        raise BackupInvalid(
            f"{directory} holds a partial backup, from a command that was killed or still runs; "
            "delete it once no backup is running"
        )
    if names:
        raise BackupInvalid(f"{directory} is not empty; choose a new directory, such as {directory / 'backup'}")


def _why_no_backup(path: Path) -> str:
    if not path.exists():
        return f"{path} does not exist; pass a directory that `plait backup` wrote"
    if not path.is_dir():
        if path.name in (CHECKSUMS, *FILES):
            return f"{path} is one file of a backup; pass its directory"
        return f"{path} is a file; if it is an archive, unpack it and pass the directory"
    inner = sorted(manifest.parent for manifest in path.glob(f"*/{MANIFEST}"))
    if inner:
        return f"{path} is not a backup; pass one of those in it: {abridged(inner)}"
    if any(path.glob("*/checkpoints")) or (path / "checkpoints").is_dir():
        return f"{path} is an archive; pass it as {path.resolve().as_uri()}"
    if (path / MESSAGES).exists():
        return f"{path} is a partial backup: {MANIFEST} is missing; use another backup"
    return f"{path} has no {MANIFEST}; pass a directory that `plait backup` wrote"


def _digests(directory: Path, label: str) -> list[tuple[str, str]]:
    """Return each file's name and SHA-256. `label` names the step in the progress display."""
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
    path.touch(mode=0o600, exist_ok=False)
