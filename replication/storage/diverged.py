"""Keeps the data of a replica that differed from the others, so that it can be inspected after the rebuild.

A *copy* is the files in FOLDER that begin with one group's id and one log index: the replica's state at that
index, and a second name for its snapshot file and for each of its segment files. Recovery ignores the folder.

The folder also takes entries that a new leader overwrites. Those files are never deleted.

Rule: a group's first COPIES_MAX - 1 copies are never deleted. A later copy replaces the last one, so that a fault
which comes back after each rebuild cannot fill the disk.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial

import cbor2

from replication.machine.interface import Entry
from replication.runtime.environment import Disk, File

FOLDER = "diverged"
COPIES_MAX = 3
COPY_CHUNK_BYTES = 1 << 20
UNFINISHED = "unfinished"
"""The name of a file while it is being written."""


def keep_copy(disk: Disk, group: int, index: int, state: bytes | None, files: Iterable[str]) -> None:
    """Durably keep a replica's state and files, or complete an earlier attempt (blocking). Raises OSError."""
    if disk.make_folder(FOLDER):
        disk.sync_folder("")
    present = disk.list(FOLDER)
    copy = f"{_prefix(group)}{index:020d}"
    if state is not None:
        _write(disk, f"{FOLDER}/{copy}.state", lambda file: file.pwrite([state], 0))
    for source in files:
        name = f"{copy}.{source.replace('/', '-')}"
        if name not in present:
            _link_or_copy(disk, source, f"{FOLDER}/{name}")
    disk.sync_folder(FOLDER)
    for name in superseded_files(present, group, copy):
        disk.unlink(f"{FOLDER}/{name}")


def keep_entries(disk: Disk, group: int, entries: Sequence[Entry]) -> None:
    """Durably keep entries, as a CBOR list of maps (blocking). Raises OSError."""
    if disk.make_folder(FOLDER):
        disk.sync_folder("")
    rows = [
        {
            "index": entry.index,
            "term": entry.term,
            "kind": entry.kind,
            "offset": entry.base_offset,
            "records": entry.record_count,
            "payload": bytes(entry.payload),
        }
        for entry in entries
    ]
    last = entries[-1]
    name = f"{FOLDER}/group-{group}-entries-{entries[0].index}-{last.index}-term-{last.term}.cbor"
    _write(disk, name, lambda file: file.pwrite([cbor2.dumps(rows)], 0))
    disk.sync_folder(FOLDER)


def groups_with_files(disk: Disk) -> set[int]:
    """Return the Raft groups of which something is kept (blocking). Raises OSError."""
    found = (re.match(r"group-(\d+)-", name) for name in disk.list(FOLDER))
    return {int(match[1]) for match in found if match}


def files_pattern(group: int) -> str:
    """Return a shell pattern for the files of a group's copies."""
    return f"{FOLDER}/group-{group}-*"


def superseded_files(present: Iterable[str], group: int, new_copy: str) -> list[str]:
    """Return the files of the copies that `new_copy` replaces."""
    files_by_copy: dict[str, list[str]] = {}
    for name in present:
        copy, _, _ = name.partition(".")
        if copy.startswith(_prefix(group)) and copy != new_copy:
            files_by_copy.setdefault(copy, []).append(name)
    superseded = sorted(files_by_copy)[COPIES_MAX - 1 :]
    return [name for copy in superseded for name in files_by_copy[copy]]


def _prefix(group: int) -> str:
    return f"group-{group}-index-"


def _link_or_copy(disk: Disk, source: str, target: str) -> None:
    try:
        disk.link(source, target)
    except OSError:  # some file systems have no hard links
        with closing(disk.open(source)) as original:
            _write(disk, target, partial(_copy, original))


def _copy(original: File, copy: File) -> None:
    for position in range(0, original.size(), COPY_CHUNK_BYTES):
        copy.pwrite([original.pread(COPY_CHUNK_BYTES, position)], position)


def _write(disk: Disk, name: str, fill: Callable[[File], None]) -> None:
    """Create a file that gets its name only once it is whole."""
    unfinished = f"{FOLDER}/{UNFINISHED}"
    if UNFINISHED in disk.list(FOLDER):
        disk.unlink(unfinished)
    with closing(disk.create(unfinished)) as file:
        fill(file)
        file.sync()
    disk.rename(unfinished, name)
