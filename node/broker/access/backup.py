"""A session's access to backup and restore, which only administrators have.

The definitions include secrets, so reading them is audited.
"""

from __future__ import annotations

from typing import Any

from node.advice import Advice
from node.broker.access.guard import GuardedService
from node.broker.audit import AuditedRequest
from node.broker.results import ArchiveStatus
from plait.wire import Buffer
from plait.wire.backup.operations import (
    AdvanceRestore,
    ClaimCheckpoint,
    DescribeTarget,
    MoveRestored,
    Operation,
    ReadState,
    ReportArchive,
    TakeCut,
    decode_operation,
)
from plait.wire.backup.restores import ArchivedNames, NamesQuery, RestoreJob, RestoreRequest, RestoreSource
from replication.runtime.promise import Promise

SECRETS = "password hashes and access keys"


class SessionBackup(GuardedService):
    """Covers all namespaces, whichever the session uses."""

    def require_access(self) -> None:
        self._guard.require_administrator("back up or restore the cluster")

    def archives(self, now_ms: int) -> list[ArchiveStatus]:
        self.require_access()
        catalogue = self._guard.catalogue
        return [ArchiveStatus(**fields) for fields in catalogue.archives.describe(now_ms, catalogue.is_restoring)]

    async def restore_source(self) -> RestoreSource | None:
        self.require_access()
        return await self._broker.archive.restores.describe()

    async def start_restore(self, request: RestoreRequest) -> RestoreJob:
        with self._guard.administer(
            "restore from the archive", request.new_name, of=request.name, at_ms=request.at_ms
        ) as audited:
            job = await self._broker.archive.restores.start(request)
            audited.follow(self._broker.archive.restores.wait_for(job))
            return job

    async def archived_names(self, query: NamesQuery) -> ArchivedNames:
        self.require_access()
        return await self._broker.archive.restores.names(query)

    async def undo_outlook(self, name: str) -> Advice:
        """Say whether a purge of a queue could be undone."""
        key = self._guard.visible_key(name)
        if not self._guard.unrestricted:
            return Advice("info", "Undo", "Only an administrator can undo it, and only from an archive or backup.")
        return await self._broker.archive.restores.undo_outlook(key)

    def run(self, encoded: Buffer) -> Promise[Buffer]:
        """Run one encoded operation of the backup protocol, and return its encoded result."""
        self.require_access()
        operation = decode_operation(encoded)
        audited = self._begin_audit(operation)
        if audited is None:
            return self._broker.archive.run(operation)
        with audited:
            return audited.follow(self._broker.archive.run(operation))  # logs the outcome when it is known

    def _begin_audit(self, operation: Operation[Any]) -> AuditedRequest | None:
        """Begin the audit entry for an operation. Return None for the many that are only steps of another."""
        match operation:
            case TakeCut():
                # A caller that knows a version of the definitions has taken a cut before, so this one is routine.
                is_incremental = operation.known_version >= 0
                return self._guard.log("back up the cluster", "", routine=is_incremental)
            case DescribeTarget(with_entries=True):
                return self._guard.log("read the definitions for a restore", "", reads=SECRETS)
            case ReadState(part=part) if part.kind == "definitions":
                return self._guard.log("read the definitions for a backup", "", reads=SECRETS)
            case AdvanceRestore(step="loaded" | "resumed"):
                action = "restore" if operation.step == "loaded" else "resume expiry"
                return self._guard.log(action, ", ".join(operation.names))
            case MoveRestored(starts=True):
                return self._guard.log("add restored messages", operation.into)
            case ClaimCheckpoint(claim) if claim.takes_over and not claim.earlier_claim:
                # An archiver claims each checkpoint before it writes it. A claim with an `earlier_claim` only
                # continues an earlier attempt, so it is not logged again.
                return self._guard.log("take over an archive", claim.url)
            case ReportArchive(role="forgotten"):
                return self._guard.log("forget an archive", operation.url)
        return None
