"""The errors of backups and archives."""

from __future__ import annotations

from collections.abc import Sequence

from plait.wire.errors import PlaitError

NAMES_SHOWN = 5


class BackupInvalid(PlaitError):
    """A directory or URL cannot be used for, or as, a backup."""

    code = "backup_invalid"


class Damaged(BackupInvalid):
    """An object of an archive is missing, truncated or changed."""

    def __init__(self, finding: str, advice: str = "") -> None:
        super().__init__(f"{finding}; {advice}" if advice else finding)
        self.finding = finding
        """What is wrong, without the advice."""


class DamagedObject(Damaged):
    def __init__(self, url: str, object_name: str, problem: str) -> None:
        super().__init__(f"{url} {problem}", "put it back, or choose another checkpoint")
        self.object_name = object_name
        self.problem = problem


class StoreFailed(PlaitError):
    """The store refused a request, or did not answer."""

    code = "io_error"


class ReadFailed(StoreFailed):
    def __init__(self, url: str, cause: str) -> None:
        super().__init__(f"cannot read {url}: {cause}")
        self.object_name = url.rpartition("/")[2]
        self.cause = cause


class Fenced(PlaitError):
    """Another process has written to the same archive."""

    code = "archive_fenced"


class WrongHistory(PlaitError):
    """An archive does not end with the last checkpoint (incremental backup) that this cluster wrote."""

    code = "archive_history"


def abridged(items: Sequence[object]) -> str:
    more = f" and {len(items) - NAMES_SHOWN:,} more" if len(items) > NAMES_SHOWN else ""
    return ", ".join(map(str, items[:NAMES_SHOWN])) + more
