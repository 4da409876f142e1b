"""Named, immutable objects in a directory or an object store."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from secrets import token_hex
from typing import Any, Protocol, TypeVar
from urllib.parse import unquote

import trio

from plait.archive.errors import StoreFailed
from plait.archive.location import s3_endpoints

T = TypeVar("T")
REQUEST_S = 60
"""The deadline of one request to an object store."""
CALL_S = 150
"""The deadline of a call with its retries. It also covers a hung network file system."""
CAUSE_CHARACTERS_MAX = 500


class Backend(Protocol):
    """Blocking. A missing object raises FileNotFoundError."""

    def create(self, name: str, data: bytes) -> None:
        """Store the whole object durably, or fail if the name is taken."""

    def read(self, name: str, start: int, size_bytes: int | None) -> bytes | memoryview: ...
    def sizes(self, folder: str, after: str) -> dict[str, int]: ...
    def folders(self) -> list[str]: ...
    def delete(self, name: str) -> None: ...


class Store:
    """Runs a backend's calls in threads, with a deadline. Every method raises StoreFailed."""

    def __init__(self, url: str, backend: Backend | None = None) -> None:
        self.url = url
        self._backend = backend or (_Directory(url) if url.startswith("file://") else _ObjectStore(url))

    async def create(self, name: str, data: bytes) -> bool:
        """Return False if the name belongs to another object."""
        try:
            await self._call("write", name, lambda: self._backend.create(name, data))
        except StoreFailed:  # the error says neither whether it was stored, nor reliably whether a race was lost
            with suppress(StoreFailed):
                if (found := await self.read(name)) is not None:
                    return found == data
            raise
        return True

    async def read(self, name: str, start: int = 0, size_bytes: int | None = None) -> bytes | None:
        """Return None if the object does not exist."""
        return await self.read_with(bytes, name, start, size_bytes)

    async def read_with(
        self, decode: Callable[[bytes | memoryview], T], name: str, start: int, size_bytes: int | None
    ) -> T | None:
        """Like `read`, and decode the bytes in the same thread."""

        def read() -> T | None:
            with suppress(FileNotFoundError):
                return decode(self._backend.read(name, start, size_bytes))
            return None

        return await self._call("read", name, read)

    async def sizes(self, folder: str, after: str = "") -> dict[str, int]:
        """List the objects in a folder whose names sort after `after`."""
        return await self._call("list", folder, lambda: self._backend.sizes(folder, after))

    async def folders(self) -> list[str]:
        return await self._call("list", "", self._backend.folders)

    async def delete(self, name: str) -> None:
        def delete() -> None:
            with suppress(FileNotFoundError):
                self._backend.delete(name)

        await self._call("delete", name, delete)

    async def _call(self, verb: str, name: str, work: Callable[[], T]) -> T:
        cause = f"no answer within {CALL_S} s"
        try:
            with trio.move_on_after(CALL_S):
                return await self._run(work)
        except Exception as error:  # obstore raises its own classes and several built-in ones
            cause = _cause(error)
        raise StoreFailed(f"cannot {verb} {self.url}/{name}: {cause}")

    async def _run(self, work: Callable[[], T]) -> T:
        def guarded() -> T:
            try:
                return work()
            except BaseException as error:  # obstore's panic at a malformed variable is no Exception
                raise error if isinstance(error, Exception) else OSError(f"check the store's variables ({error})")

        return await trio.to_thread.run_sync(guarded, abandon_on_cancel=True)


def _cause(error: Exception) -> str:
    text = str(getattr(error, "strerror", None) or error).partition("Debug source:")[0]
    if refusal := re.search(r"<Code>(.*?)</Code>\s*<Message>(.*?)</Message>", text, re.DOTALL):
        text = f"{refusal[2]} ({refusal[1]})"
    elif unsent := re.search(r" (https?://[^/ ]+)/.* - HTTP error: (.*)", text):
        text = f"no answer from {unsent[1]} ({unsent[2]})"
    return " ".join(text.split())[:CAUSE_CHARACTERS_MAX]


class _Directory:
    """Unlike obstore's local store, it syncs its files and keeps them private."""

    def __init__(self, url: str) -> None:
        self._root = Path(unquote(url.removeprefix("file://")))

    def create(self, name: str, data: bytes) -> None:
        path = self._root / name
        missing = [each for each in reversed(path.parents) if not each.exists()]
        for folder in missing:
            folder.mkdir(0o700, exist_ok=True)
        partial = path.with_name(f"{path.name}.{token_hex(4)}.partial")
        try:
            with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            path.hardlink_to(partial)  # unlike a rename, this fails if the name is taken
        finally:
            partial.unlink(missing_ok=True)
        for each in (path, *missing) if os.name == "posix" else ():
            sync(each.parent, os.O_RDONLY)

    def read(self, name: str, start: int, size_bytes: int | None) -> bytes:
        with (self._root / name).open("rb") as file:
            file.seek(start)
            return file.read(size_bytes)

    def sizes(self, folder: str, after: str) -> dict[str, int]:
        found = {}
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            for entry in (each for each in entries if each.name > after):
                with suppress(FileNotFoundError):
                    found[entry.name] = entry.stat().st_size
        return found

    def folders(self) -> list[str]:
        return [each.name for each in self._root.iterdir() if each.is_dir()]

    def delete(self, name: str) -> None:
        (self._root / name).unlink()


def sync(path: Path, flags: int = os.O_RDWR) -> None:
    descriptor = os.open(path, flags)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class _ObjectStore:
    """Takes its credentials and endpoint from the provider's usual environment variables."""

    def __init__(self, url: str) -> None:
        from obstore.store import from_url

        options: Any = {"timeout": timedelta(seconds=REQUEST_S)}
        if any(each.startswith("http://") for each in s3_endpoints().values()):
            options["allow_http"] = True
        try:
            retries: Any = {"max_retries": 3, "retry_timeout": timedelta(seconds=REQUEST_S)}
            self._store = from_url(url, client_options=options, retry_config=retries)
        except Exception as error:  # as in `Store._call`
            raise StoreFailed(f"cannot open {url}: {_cause(error)}") from None

    def create(self, name: str, data: bytes) -> None:
        self._store.put(name, data, mode="create", use_multipart=False)

    def read(self, name: str, start: int, size_bytes: int | None) -> memoryview:
        if size_bytes is None:
            return memoryview(self._store.get(name).bytes())
        return memoryview(self._store.get_range(name, start=start, length=size_bytes))

    def sizes(self, folder: str, after: str) -> dict[str, int]:
        chunks = self._store.list(folder, offset=f"{folder}/{after}" if after else None, chunk_size=1_000)
        return {each["path"].rpartition("/")[2]: each["size"] for chunk in chunks for each in chunk}

    def folders(self) -> list[str]:
        return list(self._store.list_with_delimiter()["common_prefixes"])

    def delete(self, name: str) -> None:
        self._store.delete(name)
