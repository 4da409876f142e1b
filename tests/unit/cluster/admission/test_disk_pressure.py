"""Disk pressure levels and their hysteresis."""

from __future__ import annotations

from cluster.admission.disk_pressure import RECOVERY_MS, DiskPressure, at_least
from cluster.admission.limits import Storage

MS = 1_000_000


def degrees(*looks: tuple[int, Storage]) -> list[str]:
    scarcity, found = DiskPressure(), []
    for at_ms, storage in looks:
        before = scarcity.level
        assert scarcity.update(at_ms * MS, storage) == (scarcity.level != before)
        found.append(scarcity.level)
    return found


def test_pressure_starts_immediately_and_clears_after_a_delay() -> None:
    assert degrees((0, "none"), (1, "low"), (2, "none"), (RECOVERY_MS, "none"), (RECOVERY_MS + 2, "none")) == [
        "none",
        "low",
        "low",
        "low",
        "none",
    ]


def test_flapping_counts_as_pressure() -> None:
    looks: list[tuple[int, Storage]] = [(at, "low" if at % 1_000 else "none") for at in range(0, 30_000, 500)]
    assert set(degrees((0, "low"), *looks)) == {"low"}


def test_pressure_drops_only_to_the_worst_recent_level() -> None:
    assert degrees((0, "low"), (1, "critical"), (2, "low"), (3, "none"), (RECOVERY_MS + 2, "none")) == [
        "low",
        "critical",
        "critical",
        "critical",
        "low",
    ]


def test_write_backlog_is_not_disk_pressure() -> None:
    assert degrees((0, "busy")) == ["none"]


def test_pressure_levels_are_ordered() -> None:
    assert [at_least("critical", "low"), at_least("low", "low"), at_least("low", "critical")] == [
        True,
        True,
        False,
    ]
    assert [at_least("busy", "low"), at_least("none", "low")] == [False, False]
