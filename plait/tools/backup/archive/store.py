"""Named, immutable objects in a directory or an object store."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TypeVar

import trio

from plait.tools.backup.archive.backends.bucket import Bucket
from plait.tools.backup.archive.backends.directory import Directory
from plait.tools.backup.archive.backends.interface import Backend, ConditionRejected
from plait.tools.backup.archive.errors import BackupInvalid, ReadFailed, StoreFailed

T = TypeVar("T")
PAGE_NAMES = 1_000
CALL_S = 150
"""The deadline of one request with its retries. It also covers a hung network file system."""
THREADS_MAX = 32
"""The threads that one process uses for one URL. A thread that hangs past its deadline still counts."""
CAUSE_CHARACTERS_MAX = 500

_limiters = trio.lowlevel.RunVar[dict[str, trio.CapacityLimiter]]("store limiters")


class Store:
    """Runs a backend's requests in threads, each with a deadline. Every method raises StoreFailed.

    Creating a store neither blocks nor fails: its first request opens it.
    """

    def __init__(self, url: str, backend: Backend | None = None) -> None:
        self.url = url
        self._backend = backend or _backend_for(url)

    async def create(self, name: str, data: bytes) -> bool:
        """Store an object unless its name is taken. Return False if an object with other contents has the name.

        Raises BackupInvalid if the store rejects conditional writes. A store that ignores the condition overwrites
        the object, so a writer first calls `check_conditional_writes`.
        """
        try:
            await self._call("write", name, lambda: self._backend.create(name, data))
        except StoreFailed:
            # The write may have succeeded, or lost to another writer. Only reading the object tells which.
            with suppress(StoreFailed):
                stored = await self.read(name)
                if stored is not None:
                    return stored == data
            raise
        return True

    async def check_conditional_writes(self, name: str, data: bytes) -> None:
        """Raise BackupInvalid unless the store refuses to overwrite an object.

        Creates `name` with `data`, and leaves it there. An object that already has this name keeps its contents.
        """
        stored = await self.read(name)
        if stored is None:
            await self.create(name, data)
            stored = data

        def overwrites() -> bool:
            try:
                self._backend.create(name, stored)
            except FileExistsError:
                return False
            return True

        if await self._call("write", name, overwrites):
            raise self._lacks_conditional_writes("it ignored If-None-Match and overwrote an object")

    async def read(self, name: str, start: int = 0, size_bytes: int | None = None) -> bytes | None:
        """Return None if the object does not exist, and fewer bytes if it ends early."""
        return await self.read_with(bytes, name, start, size_bytes)

    async def read_with(
        self, decode: Callable[[bytes | memoryview], T], name: str, start: int, size_bytes: int | None
    ) -> T | None:
        """Like `read`, and decode the bytes in the same thread."""
        return await self._call_if_exists(
            "read", name, lambda: decode(self._backend.read(name, start, size_bytes))
        )

    async def size(self, name: str) -> int | None:
        """Return the object's size in bytes, or None if it does not exist."""
        return await self._call_if_exists("read", name, lambda: self._backend.size(name))

    async def page(self, folder: str, after: str = "") -> dict[str, int]:
        """Return the sizes of the next PAGE_NAMES objects, sorted by name. Only the last page has fewer.

        The names and `after` are relative to `folder`. Objects in its subfolders are left out.
        """
        return await self._call("list", folder, lambda: self._backend.page(folder, after, PAGE_NAMES))

    async def folders(self) -> list[str]:
        return await self._call("list", "", self._backend.folders)

    async def delete(self, name: str) -> None:
        await self._call_if_exists("delete", name, lambda: self._backend.delete(name))

    async def delete_many(self, names: Iterable[str]) -> None:
        """Delete those that exist, in no particular order. After a failure, any of them may remain."""
        names = list(names)
        batch_size = self._backend.deletes_per_request
        for start in range(0, len(names), batch_size):
            await self._delete_batch(names[start : start + batch_size])

    async def _delete_batch(self, names: list[str]) -> None:
        def delete_all() -> bool:
            self._backend.delete_many(names)
            return True

        is_complete = await self._call_if_exists("delete", names[0], delete_all)
        # It is None if an object was missing. Google and Azure stop there, so delete each object on its own.
        if not is_complete:
            for name in names:
                await self.delete(name)

    async def _call_if_exists(self, verb: str, name: str, request: Callable[[], T]) -> T | None:
        """Like `_call`, but return None if the object does not exist."""

        def request_or_none() -> T | None:
            try:
                return request()
            except FileNotFoundError:
                return None

        return await self._call(verb, name, request_or_none)

    async def _call(self, verb: str, name: str, request: Callable[[], T]) -> T:
        """Run a request within the deadline. `verb` and `name` describe it in an error."""
        try:
            with trio.fail_after(CALL_S):
                return await self._run(request)
        except trio.TooSlowError:
            cause = f"no answer within {CALL_S} s"
        except ConditionRejected as error:
            raise self._lacks_conditional_writes(_one_line(error)) from None
        except Exception as error:  # from the backend, or from the caller's `decode`
            cause = _one_line(error)
        if verb == "read":
            raise ReadFailed(f"{self.url}/{name}", cause)
        raise StoreFailed(f"cannot {verb} {self.url}/{name}: {cause}")

    async def _run(self, request: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(request, abandon_on_cancel=True, limiter=_limiter_for(self.url))

    def _lacks_conditional_writes(self, evidence: str) -> BackupInvalid:
        return BackupInvalid(
            f"{self.url} does not support conditional writes: {evidence}; "
            "they keep two writers from damaging an archive, so upgrade the store or use another one"
        )


def _backend_for(url: str) -> Backend:
    if url.startswith("file://"):
        return Directory(url)
    return Bucket(url)


def _limiter_for(url: str) -> trio.CapacityLimiter:
    """Return the URL's own limit on threads.

    A hung mount must not use up trio's default limiter, which DNS lookups need, or that of another URL.
    """
    limiters = _limiters.get({})
    if url not in limiters:
        limiters[url] = trio.CapacityLimiter(THREADS_MAX)
        _limiters.set(limiters)
    return limiters[url]


def _one_line(error: Exception) -> str:
    text = str(error)
    if isinstance(error, OSError) and error.strerror:
        text = error.strerror
    return " ".join(text.split())[:CAUSE_CHARACTERS_MAX]
