"""The ids of checkpoints, and the markers that carry them while a whole cluster is being restored.

An id has 16 hexadecimal digits: a digest of the source cluster's id, and the checkpoint's number. A marker is an
empty topic with the id in its name. Two reserved numbers mark a standby, a cluster that keeps loading another's
checkpoints (incremental backups) until it is promoted.

    State of the cluster          Numbers in its markers
    a restore of checkpoint N     N
    a standby                     STANDBY
    a promotion that has begun    STANDBY, PROMOTING
    a promotion to checkpoint N   STANDBY, PROMOTING, N
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from plait.wire.backup.entries import TopicEntry, encode_entry
from plait.wire.backup.operations import Cluster, PutEntry
from plait.wire.native.requests.backup import MARKER_PREFIX

STANDBY = 0
PROMOTING = 0xFFFFFFFF


def backup_id(cluster_id: str, number: int) -> str:
    assert STANDBY <= number <= PROMOTING
    return f"{_digest(cluster_id)}{number:08x}"


def is_of_cluster(marker: str, cluster_id: str) -> bool:
    return marker.startswith(_digest(cluster_id))


def is_standby(marker: str) -> bool:
    return _number(marker) in (STANDBY, PROMOTING)


def checkpoint_numbers(markers: Iterable[str], cluster_id: str) -> set[int]:
    """Return the checkpoint numbers in those ids that belong to a cluster, without the two reserved numbers.

    Only the first 16 characters count, so callers may also pass longer texts that begin with an id.
    """
    return {_number(marker) for marker in markers if is_of_cluster(marker, cluster_id) and not is_standby(marker)}


async def put_marker(cluster: Cluster, marker: str) -> None:
    entry = TopicEntry(MARKER_PREFIX + marker, settings={}, id=0)
    await cluster.run(PutEntry(encode_entry(entry)))


def _digest(cluster_id: str) -> str:
    return sha256(cluster_id.encode()).hexdigest()[:8]


def _number(marker: str) -> int:
    return int(marker[8:16], 16)
