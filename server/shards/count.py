"""How many shards a host runs: the setting, and the shards that its data directory still holds.

A shard has *joined* the cluster once it has stored its identity.
"""

from __future__ import annotations

import os
import sys

from plait.config.data_directory import SHARDS_FOLDER
from plait.config.settings import SHARDS_MAX, Settings, SettingsError

"""Holds a data directory for each shard but the first, which uses the host's."""
IDENTITY_FILES = ("node.a", "node.b")


def shard_count(settings: Settings) -> int:
    """Resolve the setting. Raises SettingsError."""
    is_linux = sys.platform == "linux"
    if settings.shards == "auto":
        return min(usable_cores("/proc/self/cgroup", "/sys/fs/cgroup"), SHARDS_MAX) if is_linux else 1
    if settings.shards > 1 and not is_linux:
        raise SettingsError("setting shards: only Linux spreads connections over processes; use 1, or Docker")
    return settings.shards


def usable_cores(cgroup_file: str, tree: str) -> int:
    """Return the cores that this process may use, within its CPU affinity and the whole cores of its quota."""
    from replication.runtime.cgroups import cpu_limit

    return max(1, int(min(len(os.sched_getaffinity(0)), cpu_limit(cgroup_file, tree))))


def shard_folder(data: str, number: int) -> str:
    return os.path.join(data, SHARDS_FOLDER, str(number)) if number else data


def stored_shards(data: str) -> list[int]:
    """Return the numbers of the shards, other than the first, that have a directory."""
    try:
        names = os.listdir(os.path.join(data, SHARDS_FOLDER))
    except OSError:  # the node explains a data directory that it cannot use
        return []
    return sorted(number for number in range(1, SHARDS_MAX) if str(number) in names)


def joined_shards(data: str) -> list[int]:
    return [number for number in stored_shards(data) if has_joined(data, number)]


def has_joined(data: str, number: int) -> bool:
    return any(os.path.exists(os.path.join(shard_folder(data, number), name)) for name in IDENTITY_FILES)
