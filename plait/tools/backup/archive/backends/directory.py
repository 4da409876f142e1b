"""Objects as files, on a local disk or a network file system."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from stat import S_ISDIR
from urllib.parse import unquote

from plait.tools.backup.archive.backends.interface import ConditionRejected

NO_HARD_LINKS = (errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS)
"""How FAT, SMB and FUSE file systems refuse a hard link."""


class Directory:
    """A backend that syncs its files and keeps them private, which obstore's local store does not."""

    deletes_per_request = 100

    def __init__(self, url: str) -> None:
        self._root = Path(unquote(url.removeprefix("file://")))

    def create(self, name: str, data: bytes) -> None:
        """Write a temporary file, and link it to `name`. Raises FileExistsError if the name is taken."""
        path = self._root / name
        _make_folder(path.parent)
        partial = path.with_name(f"{path.name}.{token_hex(4)}.partial")
        try:
            _write_private(partial, data)
            _link(partial, path)
        finally:
            partial.unlink(missing_ok=True)
        _sync_folder(path.parent)

    def read(self, name: str, start: int, size_bytes: int | None) -> bytes:
        with (self._root / name).open("rb") as file:
            file.seek(start)
            return file.read(size_bytes)

    def size(self, name: str) -> int:
        return (self._root / name).stat().st_size

    def page(self, folder: str, after: str, count: int) -> dict[str, int]:
        """Return the sizes of the first `count` files in `folder` whose names sort after `after`."""
        path = self._root / folder
        try:
            with os.scandir(path) as entries:
                names = sorted(entry.name for entry in entries if entry.name > after)
        except FileNotFoundError:
            return {}
        sizes: dict[str, int] = {}
        for name in names:
            with suppress(FileNotFoundError):  # deleted since the listing
                status = (path / name).stat()
                if not S_ISDIR(status.st_mode):
                    sizes[name] = status.st_size
            if len(sizes) == count:
                break
        return sizes

    def folders(self) -> list[str]:
        return [path.name for path in self._root.iterdir() if path.is_dir()]

    def delete(self, name: str) -> None:
        (self._root / name).unlink()

    def delete_many(self, names: Sequence[str]) -> None:
        for name in names:
            (self._root / name).unlink(missing_ok=True)


def _make_folder(folder: Path) -> None:
    """Create the folder and its missing parents, privately and durably."""
    if folder.exists():
        return
    _make_folder(folder.parent)
    # Another thread may create the folder first. That error must not escape, because a FileExistsError from
    # `create` means that the object exists.
    with suppress(FileExistsError):
        folder.mkdir(0o700)
    _sync_folder(folder.parent)


def _write_private(path: Path, data: bytes) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with open(descriptor, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(descriptor)


def _link(existing: Path, new: Path) -> None:
    """Create a hard link. Unlike a rename, this fails if the new name is taken."""
    try:
        new.hardlink_to(existing)
    except OSError as error:
        if error.errno in NO_HARD_LINKS:
            raise ConditionRejected(f"its file system has no hard links ({error.strerror})") from None
        raise


def _sync_folder(folder: Path) -> None:
    if os.name == "posix":
        sync(folder, os.O_RDONLY)


def sync(path: Path, flags: int = os.O_RDWR) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
