"""Marks the data directory of a node that has left its cluster, so that a new pod can reuse the volume.

The rule for deleting: a directory is emptied only if its marker holds the hash of its current identity files
(`node.*`). A removed node had no replicas left, so nothing is lost. A directory that was restored or recovered
since has another identity, and is kept.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

MARKER = "removed"


def mark_removed(data: Path) -> None:
    """Write the marker, with one hash per line.

    `empty_if_removed` deletes the identity files in order, and may be interrupted. So for the files a, b and c,
    the marker has the hashes of [a, b, c], [b, c] and [c].
    """
    with suppress(OSError):  # without a marker, the operator must empty the directory
        files = _identity_files(data)
        hashes = [_hash(files[deleted:]) for deleted in range(len(files))]
        (data / MARKER).write_text("\n".join(hashes))


def empty_if_removed(data: Path) -> bool:
    """Empty the directory if it belongs to a removed node, and return whether it did."""
    marker = data / MARKER
    identity_files = _identity_files(data)
    if not marker.exists() or _hash(identity_files) not in marker.read_text().splitlines():
        return False
    for path in set(data.iterdir()) - {marker, *identity_files, data / "lost+found"}:
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    for path in (*identity_files, marker):  # last, so that an interrupted run is repeated
        path.unlink()
    return True


def _identity_files(data: Path) -> list[Path]:
    return sorted(data.glob("node.*"))


def _hash(files: list[Path]) -> str:
    return sha256(b"".join(file.read_bytes() for file in files)).hexdigest()
