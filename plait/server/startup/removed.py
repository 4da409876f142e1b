"""Marks the data directory of a node that has left its cluster, so that a new pod can reuse the volume."""

from __future__ import annotations

import shutil
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

MARKER = "removed"


def mark_removed(data: Path) -> None:
    with suppress(OSError):  # the operator must then empty the directory
        (data / MARKER).write_text(_identity(data))


def empty_if_removed(data: Path) -> bool:
    """The node had no replicas left. A directory that was since restored or recovered has another identity."""
    marker, identity = data / MARKER, list(data.glob("node.*"))
    if not marker.exists() or marker.read_text() != _identity(data):
        return False
    for each in {*data.iterdir()} - {marker, *identity, data / "lost+found"}:
        shutil.rmtree(each) if each.is_dir() else each.unlink()
    for each in (*identity, marker):
        each.unlink()
    return True


def _identity(data: Path) -> str:
    return sha256(b"".join(each.read_bytes() for each in sorted(data.glob("node.*")))).hexdigest()
