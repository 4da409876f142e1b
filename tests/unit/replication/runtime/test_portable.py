"""Fallbacks for file systems that lack a call, and errors that must not be hidden by a fallback."""

import errno
import fcntl
import os

import pytest

from replication.runtime import portable, real
from replication.runtime.real import RealDisk


def failing(number):
    def call(*arguments):
        raise OSError(number, os.strerror(number))

    return call


@pytest.mark.parametrize("sync", [portable.sync_file, portable.sync_directory])
def test_fsync_replaces_only_an_unsupported_full_sync(sync, monkeypatch):
    synced = []
    with monkeypatch.context() as patch:
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.delattr(os, "fdatasync", raising=False)
        patch.setattr(os, "fsync", synced.append)
        patch.setattr(fcntl, "fcntl", failing(errno.ENOTSUP))
        sync(7)
        patch.setattr(fcntl, "fcntl", failing(errno.EIO))
        with pytest.raises(OSError, match="Input/output"):
            sync(8)
    assert synced == [7]


def test_space_is_reserved_on_a_file_system_without_fallocate(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "posix_fallocate", failing(errno.EOPNOTSUPP), raising=False)
    size_bytes = portable.ZEROS_BYTES + 5
    RealDisk(str(tmp_path)).create("file", size_bytes).close()
    assert (tmp_path / "file").read_bytes() == bytes(size_bytes)
    assert (tmp_path / "file").stat().st_blocks * 512 >= size_bytes


def test_full_disk_leaves_no_partly_allocated_file(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(os, "pwrite", failing(errno.ENOSPC))
    with pytest.raises(OSError, match="No space"):
        RealDisk(str(tmp_path)).create("file", 4096)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("disk", ["direct", "no direct I/O", "larger sectors", "short write"])
def test_writes_that_bypass_the_cache_are_complete(disk, tmp_path, monkeypatch):
    def pwrite(descriptor, data, position, write=os.pwrite):
        monkeypatch.undo()
        if disk == "larger sectors":
            raise OSError(errno.EINVAL, "invalid argument")
        return write(descriptor, data[:4096], position)

    monkeypatch.setattr(real, "DIRECT_BUFFER_BYTES", 8192)
    if disk == "no direct I/O":
        monkeypatch.delattr(os, "O_DIRECT", raising=False)
    elif disk != "direct":
        monkeypatch.setattr(os, "pwrite", pwrite)
    file = RealDisk(str(tmp_path)).create("file", 4096)
    file.bypass_cache()
    expected = b""
    for sectors in (2, 1, 5, 1):
        data = os.urandom(sectors * 4096)
        file.pwrite([data[:100], memoryview(data)[100:]], len(expected))
        expected += data
    file.close()
    assert (tmp_path / "file").read_bytes() == expected
