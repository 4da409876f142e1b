"""What archivers and standbys last reported."""

from __future__ import annotations

from typing import Any

from msgspec.structs import astuple, replace

from cluster.model.commands import RecordArchive

ARCHIVES_MAX = 8
LATE_INTERVALS, LATE_MS = 3, 60_000
"""A checkpoint is late once it is older than this many intervals plus this time."""


class Archives:
    def __init__(self, checkpoints: int = 0, *rows: list[Any]) -> None:
        self.checkpoints = checkpoints
        self._reports = {(row[0], row[1]): RecordArchive(*row) for row in rows}  # the oldest first

    def record(self, report: RecordArchive) -> None:
        if report.role == "forgotten":
            self._reports = {key: each for key, each in self._reports.items() if each.url != report.url}
            return
        before = self._reports.pop((report.url, report.role), replace(report, time_ms=report.log_time_ms))
        if report.checkpoint:
            self.checkpoints += 1
        else:
            report = replace(report, checkpoint=before.checkpoint, time_ms=before.time_ms)
        report = replace(report, interval_ms=report.interval_ms or before.interval_ms)
        self._reports[report.url, report.role] = report
        if len(self._reports) > ARCHIVES_MAX:  # single checkpoints go first
            del self._reports[min(self._reports, key=lambda key: self._reports[key].interval_ms > 0)]

    def describe(self, now_ms: int, is_restoring: bool) -> list[dict[str, Any]]:
        """Before the first checkpoint, the age counts from the first attempt."""
        reports = [report for report in self._reports.values() if (report.role == "standby") == is_restoring]
        if is_restoring:  # a standby follows one archive, whatever URLs it has had
            reports = reports[-1:]
        return [
            {
                "url": each.url,
                "role": each.role,
                "checkpoint": each.checkpoint,
                "age_ms": (age_ms := max(0, now_ms - each.time_ms)),
                "interval_ms": each.interval_ms,
                "late": each.interval_ms > 0 and age_ms > LATE_INTERVALS * each.interval_ms + LATE_MS,
                "error": each.error,
            }
            for each in reports
        ]

    def to_snapshot(self) -> list[Any]:
        rows = list(map(astuple, self._reports.values()))
        return [self.checkpoints, *rows] if rows or self.checkpoints else []
