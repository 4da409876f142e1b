"""The memory and CPU limits of this process's cgroups, which containers and systemd set.

`cgroup_file` lists the cgroups as `number:controllers:path`. `tree` is the cgroup mount, which in a container is
rooted at the container's cgroup. cgroup v2 has one hierarchy; v1 has one per controller.
"""

from __future__ import annotations

import math
from collections.abc import Iterator


def memory_limit_bytes(cgroup_file: str, tree: str) -> int:
    """Return the lowest memory limit, or 0 if none is known. Above memory.high, the kernel stalls the process."""
    limits = []
    for folder in _folders(cgroup_file, tree, "memory"):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            text = _read_text(f"{folder}/{name}").strip()
            if text.isdigit():  # "max" means unlimited
                limits.append(int(text))
    return min(limits, default=0)


def cpu_limit(cgroup_file: str, tree: str) -> float:
    """Return the lowest CPU quota in cores, or infinity if none is known."""
    limit = math.inf
    for folder in _folders(cgroup_file, tree, "cpu"):
        # cgroup v2 has the quota and the period in the first file, and v1 in the other two.
        words = []
        for name in ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            words += _read_text(f"{folder}/{name}").split()
        match words:
            case [quota, period] if quota.isdigit() and period.isdigit():  # "max" and -1 mean unlimited
                limit = min(limit, int(quota) / int(period))
    return limit


def _folders(cgroup_file: str, tree: str, controller: str) -> Iterator[str]:
    """Yield the folders of the process's cgroup for a controller, and of its ancestors."""
    for line in _read_text(cgroup_file).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            root = f"{tree}/{controller}" if controllers else tree  # v2 lists no controllers
            parts = [part for part in path.split("/") if part]
            for depth in range(len(parts) + 1):
                yield "/".join([root, *parts[:depth]])


def _read_text(path: str) -> str:
    try:
        with open(path) as file:
            return file.read()
    except OSError:  # the file is optional
        return ""
