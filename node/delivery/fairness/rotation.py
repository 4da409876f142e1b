"""The tenants that have records waiting at one priority, in the order of their turns.

As in FQ-CoDel (RFC 8290), a tenant that had no backlog goes first, once. It then joins the round robin, and leaves
only when a turn finds it empty, so publishing one message at a time gains it nothing.
"""

from __future__ import annotations

from collections import deque

from msgspec import Struct

from node.structures.ranges import RangeSet

NEW_IN_A_ROW_MAX = 16
"""After this many new tenants, an older one has a turn. A stream of new tenants would otherwise starve it."""


class Tenant(Struct, gc=False):
    name: bytes
    offsets: RangeSet
    """Its available records, and some that have been leased or removed since they were listed."""
    turns_ceded: int = 0
    """The turns that went to the queue's oldest records since its own oldest record last changed."""
    turns_skipped: int = 0
    """The turns in a row that it missed for having too many records in flight."""


class Rotation:
    __slots__ = ("_new", "_new_in_a_row", "_old", "tenants")

    def __init__(self) -> None:
        self.tenants: dict[bytes, Tenant] = {}
        self._new: deque[Tenant] = deque()
        self._old: deque[Tenant] = deque()
        self._new_in_a_row = 0

    def add(self, runs: list[tuple[int, int, bytes]]) -> int:
        """List (first, last, tenant) runs, and return the number of records that were not listed yet."""
        added = 0
        for first, last, name in runs:
            tenant = self.tenants.get(name)
            if tenant is None:
                tenant = self.tenants[name] = Tenant(name, RangeSet())
                self._new.append(tenant)
            added += tenant.offsets.append(first, last)
        return added

    def current(self) -> Tenant:
        """Return the tenant whose turn it is. There must be one."""
        return self._line()[0]

    def end_turn(self) -> None:
        line = self._line()
        self._new_in_a_row = self._new_in_a_row + 1 if line is self._new else 0
        self._old.append(line.popleft())

    def remove_current(self) -> None:
        del self.tenants[self._line().popleft().name]

    def _line(self) -> deque[Tenant]:
        if self._new and (self._new_in_a_row < NEW_IN_A_ROW_MAX or not self._old):
            return self._new
        return self._old
