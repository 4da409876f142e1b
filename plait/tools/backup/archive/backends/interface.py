"""What a store needs from its backend."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class ConditionRejected(Exception):
    """The backend cannot write on the condition that a name is free."""


class Backend(Protocol):
    """Each call blocks, and normally makes one request. A missing object raises FileNotFoundError.

    Creating a backend does no I/O, because that happens in the event loop.
    """

    deletes_per_request: int

    def create(self, name: str, data: bytes) -> None:
        """Store the whole object durably. Raises FileExistsError if the name is taken, or ConditionRejected."""

    def read(self, name: str, start: int, size_bytes: int | None) -> bytes | memoryview: ...

    def size(self, name: str) -> int: ...

    def page(self, folder: str, after: str, count: int) -> dict[str, int]:
        """Return the sizes of the first `count` objects directly in `folder` whose names sort after `after`."""

    def folders(self) -> list[str]: ...

    def delete(self, name: str) -> None: ...

    def delete_many(self, names: Sequence[str]) -> None:
        """Delete up to `deletes_per_request` objects. After a FileNotFoundError, some may remain."""
