"""What the catalogue knows about archives: their histories, and what archivers and standbys last reported.

- An archive's *history* has the id of its last checkpoint (archive_histories.py). An archiver *claims* a new id
  before it stores a checkpoint, and *confirms* it afterwards.
- A *report* (`RecordArchive`) gives the progress for the status and the metrics. Its `role` says who sent it:
  "archive" or "standby". The special role "forgotten" deletes the reports of a URL.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import msgpack
from msgspec.structs import astuple, replace

from cluster.catalogue.archive_histories import ArchiveHistories
from cluster.model.commands import RecordArchive, RecordCheckpoint, RecordClaim
from plait.wire.backup.histories import Claim, KnownArchives, ReportedCheckpoint

ARCHIVES_MAX = 8
LATE_INTERVALS = 3
LATE_MS = 60_000
"""A checkpoint is late once it is older than `LATE_INTERVALS` times the archive's interval, plus this time."""


class Archives:
    def __init__(self) -> None:
        self.checkpoints = 0
        """How many checkpoints were reported so far."""
        self._reports: dict[tuple[str, str], RecordArchive] = {}  # by URL and role, the oldest first
        self._histories = ArchiveHistories()

    def apply(self, command: RecordArchive | RecordClaim | RecordCheckpoint) -> None:
        """Apply a command. Raises InUse for a checkpoint that does not continue its archive's history."""
        match command:
            case RecordClaim():
                self._histories.claim(msgpack.decode(command.claim, type=Claim))
            case RecordCheckpoint():
                self._confirm(command)
            case RecordArchive(role="forgotten"):
                self._reports = {key: report for key, report in self._reports.items() if report.url != command.url}
            case RecordArchive():
                self._record(command)

    def _confirm(self, command: RecordCheckpoint) -> None:
        """Confirm a checkpoint.

        A history's `node_url` is the URL at which the nodes use the archive. If that has changed, the old URL gets
        no more checkpoints. Its report's interval is then set to 0, so that it is never shown as late.
        """
        before = self._histories.histories.get(command.archive_id)
        self._histories.confirm(command.archive_id, command.checkpoint_id, command.damaged_objects)
        new_url = self._histories.histories[command.archive_id].node_url
        if before is None or before.node_url == new_url:
            return
        key = before.node_url, "archive"
        if key in self._reports:
            self._reports[key] = replace(self._reports[key], interval_ms=0, error=f"it has moved to {new_url}")

    def _record(self, report: RecordArchive) -> None:
        """Store a report. If it lacks a checkpoint or an interval, the previous report's value is kept."""
        before = self._reports.pop((report.url, report.role), None)
        if before is None:
            # This is the first report, so it stands in for the previous one. `time_ms` is the time of the last
            # checkpoint, from which the age counts. Until there is one, the age counts from now.
            before = replace(report, time_ms=report.log_time_ms)
        has_checkpoint = report.checkpoint != 0
        if has_checkpoint:
            self.checkpoints += 1
        else:
            report = replace(report, checkpoint=before.checkpoint, time_ms=before.time_ms)
        report = replace(report, interval_ms=report.interval_ms or before.interval_ms)
        self._reports[report.url, report.role] = report
        if len(self._reports) > ARCHIVES_MAX:
            self._drop_a_report()

    def _drop_a_report(self) -> None:
        """Drop the oldest report of an archive that is not written at an interval, or else the oldest of all."""
        unscheduled = [key for key, report in self._reports.items() if report.interval_ms <= 0]
        candidates = unscheduled or list(self._reports)
        del self._reports[candidates[0]]

    def known(self) -> KnownArchives:
        """Return the last checkpoint that each archiver reported."""
        reports = [
            ReportedCheckpoint(report.url, report.checkpoint, report.time_ms)
            for report in self._reports.values()
            if report.role == "archive"
        ]
        return KnownArchives(self._histories.nodes_archive_id, reports)

    def describe(self, now_ms: int, is_restoring: bool) -> list[dict[str, Any]]:
        role = "standby" if is_restoring else "archive"
        reports = [report for report in self._reports.values() if report.role == role]
        if is_restoring:  # a standby follows one archive, whatever URLs it has had
            reports = reports[-1:]
        return [self._describe(report, now_ms) for report in reports]

    def _describe(self, report: RecordArchive, now_ms: int) -> dict[str, Any]:
        age_ms = max(0, now_ms - report.time_ms)
        is_scheduled = report.interval_ms > 0
        late_after_ms = LATE_INTERVALS * report.interval_ms + LATE_MS
        return {
            "url": report.url,
            "role": report.role,
            "checkpoint": report.checkpoint,
            "age_ms": age_ms,
            "interval_ms": report.interval_ms,
            "late": is_scheduled and age_ms > late_after_ms,
            "error": report.error,
            "damaged_objects": self._histories.damaged_objects(report.url),
        }

    def to_sections(self) -> dict[str, Any]:
        """Return this table's parts of the catalogue's snapshot, leaving out the empty ones."""
        sections: dict[str, Any] = {}
        if self._reports or self.checkpoints:
            sections["archives"] = [self.checkpoints, *map(astuple, self._reports.values())]
        if self._histories != ArchiveHistories():
            sections["archive_histories"] = msgpack.encode(self._histories)
        return sections

    @classmethod
    def from_sections(cls, sections: Mapping[str, Any]) -> Archives:
        archives = cls()
        archives.checkpoints, *rows = sections.get("archives", [0])
        for row in rows:
            report = RecordArchive(*row)
            archives._reports[report.url, report.role] = report
        if "archive_histories" in sections:
            archives._histories = msgpack.decode(sections["archive_histories"], type=ArchiveHistories)
        return archives
