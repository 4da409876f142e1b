"""Detection of the machine's or container's memory limit."""

from __future__ import annotations

import math
import os
from pathlib import Path

import pytest

from replication.runtime.cgroups import cpu_limit, memory_limit_bytes
from replication.runtime.real import real_memory
from server.shards.count import usable_cores

GIB = 1 << 30


@pytest.mark.parametrize(
    ("own", "files", "limit"),
    [
        ("0::/", {"memory.max": "2147483648"}, 2 * GIB),
        ("0::/", {"memory.max": "max", "memory.high": "max"}, 0),
        ("0::/", {"memory.max": f"{2 * GIB}", "memory.high": f"{GIB}"}, GIB),
        ("0::/", {}, 0),
        ("0::/system.slice/plait.service", {"system.slice/plait.service/memory.max": f"{GIB}"}, GIB),
        ("0::/a/b", {"a/memory.max": f"{GIB}", "a/b/memory.max": f"{2 * GIB}"}, GIB),
        ("0::/not/seen/from/here", {"memory.max": f"{GIB}"}, GIB),
        ("9:memory:/docker/7\n1:name=systemd:/x", {"memory/memory.limit_in_bytes": f"{GIB}"}, GIB),
        ("9:memory:/", {"memory/memory.limit_in_bytes": f"{2**63 - 4096}"}, 2**63 - 4096),
        ("4:cpu,cpuacct:/", {"memory.max": "1"}, 0),
        ("", {}, 0),
    ],
)
def test_the_tightest_limit_counts(own: str, files: dict[str, str], limit: int, tmp_path: Path) -> None:
    (tmp_path / "own").write_text(f"{own}\n" if own else "")
    for name, text in files.items():
        file = tmp_path / "tree" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")
    assert memory_limit_bytes(str(tmp_path / "own"), str(tmp_path / "tree")) == limit


def test_no_limit_without_system_information() -> None:
    assert memory_limit_bytes("/nowhere", "/nowhere") == 0


def test_process_usage_is_within_the_limit() -> None:
    memory = real_memory()
    assert 0 < memory.used_bytes < memory.machine_bytes


@pytest.mark.parametrize(
    ("own", "files", "cores"),
    [
        ("0::/a/b", {"a/cpu.max": "250000 100000", "a/b/cpu.max": "max 100000"}, 2.5),
        ("3:cpu,cpuacct:/a", {"cpu/a/cpu.cfs_quota_us": "50000", "cpu/a/cpu.cfs_period_us": "100000"}, 0.5),
        ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, math.inf),
        ("3:cpuset:/a", {}, math.inf),
    ],
)
def test_cpu_limit_is_the_lowest_quota_and_bounds_the_automatic_shards(tmp_path, monkeypatch, own, files, cores):
    for name, text in {"../own": own, **files}.items():
        (path := Path(os.path.normpath(tmp_path / "tree" / name))).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: range(8))
    assert cpu_limit(str(tmp_path / "own"), str(tmp_path / "tree")) == cores
    assert usable_cores(str(tmp_path / "own"), str(tmp_path / "tree")) == {2.5: 2, 0.5: 1, math.inf: 8}[cores]
