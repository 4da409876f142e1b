"""Moves the Redis strings that releases before level 7 kept in the catalogue to their own Raft group.

Several nodes may do this at once. The first `MoveStrings` creates the Raft group and freezes the catalogue's
strings, and the second drops them. The group ignores an import that arrives after a client has written.
"""

from __future__ import annotations

from typing import Protocol

from cluster.catalogue.machine import Catalogue
from node.redis_strings.operations import Operation, set_operation


class Destination(Protocol):
    """The part of `StringService` that the move uses."""

    def name_of(self, key: str) -> str: ...

    async def create_group(self) -> int: ...

    async def import_all(self, group: int, operations: list[Operation]) -> None: ...

    async def drop_from_catalogue(self) -> None: ...


async def move_strings(catalogue: Catalogue, destination: Destination) -> None:
    """Raises PlaitError. It is safe to repeat."""
    group = await destination.create_group()
    table = catalogue.keys
    operations = [
        set_operation(destination.name_of(key), value, table.deadlines.get(key))
        for key, value in table.strings.items()
    ]
    await destination.import_all(group, operations)
    if table.strings:
        await destination.drop_from_catalogue()
