"""The messages with which an archiver proves that an archive is its cluster's own.

Before the archiver stores a checkpoint, it *claims* a random id for it in the catalogue. The chain of these ids is
the archive's *history* (plait/tools/backup/archive/history.py).
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

URL_CHARACTERS_MAX = 1_000
Url = Annotated[str, Meta(max_length=URL_CHARACTERS_MAX)]
RandomId = Annotated[str, Meta(max_length=64)]


class Claim(Struct, array_like=True, frozen=True):
    """An archiver's request to add a checkpoint. The catalogue stores it, so fields may only be appended."""

    url: Url
    """The archiver's URL, for errors and the status."""
    archive_id: RandomId
    is_new_archive: bool
    """Whether this is the first checkpoint with that `archive_id`."""
    number: Annotated[int, Meta(ge=1, le=1 << 61)]
    checkpoint_id: RandomId
    parent_id: RandomId
    """The id of the last checkpoint in the store. It is empty in a new archive, or if that object is damaged."""
    earlier_claim: RandomId
    """The `checkpoint_id` of an earlier attempt whose uploads this one reuses, or ""."""
    node_url: Url
    """The `--archive` of the node that took the snapshot, if it has one."""
    serves_nodes: bool
    """Whether `node_url` and `url` lead to the same place. They may differ and still do, as with two mounts."""
    takes_over: bool
    """`--take-over`: begin a new history, even if the archive's last checkpoint is not this cluster's."""


class ReportedCheckpoint(Struct, frozen=True):
    url: str
    checkpoint: int
    time_ms: int


class KnownArchives(Struct, frozen=True):
    """What a node's copy of the catalogue knows. It may lack the latest checkpoint."""

    nodes_archive_id: str
    """The archive that the nodes last used as their own, or ""."""
    reports: list[ReportedCheckpoint]
    """The last checkpoint that an archiver has reported for each URL."""
    has_histories: bool = True
    """Always true. Only the tools of 0.5.0 read it."""


def written_by_another(url: str, number: int) -> str:
    return (
        f"checkpoint {number} in {url} is from another history: this cluster, or the one that wrote it, runs on "
        "copied or rolled-back disks; stop the copy or remove its --archive, and only on the real cluster run "
        f"`plait backup {url} --take-over`"
    )


def lacks_checkpoint(url: str, number: int) -> str:
    return (
        f"{url} lacks checkpoint {number}, the last that this cluster wrote; check the mount or the endpoint, or "
        f"finish copying the archive; if that checkpoint is lost for good, run `plait backup {url} --take-over`"
    )
