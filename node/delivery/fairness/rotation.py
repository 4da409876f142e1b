"""The tenants of a fair queue that have records waiting at one priority, in the order of their turns.

There are two lines, as in FQ-CoDel (RFC 8290). A tenant that had no backlog joins the new line, which is served
first. After one turn it moves to the old line, which is a round robin.

If a turn takes a tenant's last record, what happens depends on the number of tenants:

- With up to SHORT_ROUND_TENANTS, it stays in the old line until its next turn. So a tenant cannot always go first
  by publishing one message at a time.
- With more, it is removed at once. Otherwise its next message would wait for a whole long round.

Under a rate limit per key, a tenant without a permit is "parked": it keeps its offsets, but is in neither line.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from msgspec import Struct

from node.structures.ranges import RangeSet

NEW_IN_A_ROW_MAX = 16
"""After this many new tenants, an older one has a turn. A stream of new tenants would otherwise starve it."""
SHORT_ROUND_TENANTS = 16


class Tenant(Struct, gc=False):
    name: bytes
    offsets: RangeSet
    """Its available records, and some that have been leased or removed since they were listed."""
    is_new: bool
    was_served: bool = False
    """Whether it has been served out of turn since its last turn.

    That happens when the queue falls back to delivering the oldest record first.
    """
    turns_skipped: int = 0
    """The turns in a row that it missed for having too many records in flight."""
    is_parked: bool = False


class Rotation:
    __slots__ = ("_new", "_new_in_a_row", "_old", "tenants")

    def __init__(self) -> None:
        self.tenants: dict[bytes, Tenant] = {}
        self._new: deque[Tenant] = deque()
        self._old: deque[Tenant] = deque()
        self._new_in_a_row = 0

    def add(self, runs: list[tuple[int, int, bytes]], is_retry: Callable[[int], bool]) -> int:
        """Add (first, last, tenant) runs to their tenants' offsets, and return the number of offsets added.

        A tenant that had no backlog joins the new line, unless its first record is a redelivery.
        """
        added = 0
        for first, last, name in runs:
            tenant = self.tenants.get(name)
            if tenant is None:
                tenant = Tenant(name, RangeSet(), is_new=not is_retry(first))
                self.tenants[name] = tenant
                line = self._new if tenant.is_new else self._old
                line.append(tenant)
            added += tenant.offsets.append(first, last)
        return added

    @property
    def in_line(self) -> int:
        """The number of tenants that are not parked."""
        return len(self._new) + len(self._old)

    def current(self) -> Tenant:
        """Return the tenant whose turn it is. There must be one."""
        return self._line()[0]

    def end_turn(self) -> None:
        line = self._line()
        if line is self._new:
            self._new_in_a_row += 1
        else:
            self._new_in_a_row = 0
        tenant = line.popleft()
        tenant.is_new = False
        tenant.was_served = False
        if tenant.offsets or len(self.tenants) <= SHORT_ROUND_TENANTS:
            self._old.append(tenant)
        else:
            del self.tenants[tenant.name]

    def prefer_new(self) -> bool:
        """Give the turn to a new tenant. Return False if there is none, or one has it already."""
        if not self._new or self._line() is self._new:
            return False
        self._new_in_a_row = 0  # so that `_line` picks the new line
        return True

    def remove_current(self) -> None:
        tenant = self._line().popleft()
        del self.tenants[tenant.name]

    def park_current(self) -> None:
        self._line().popleft().is_parked = True

    def unpark(self, name: bytes) -> None:
        tenant = self.tenants.get(name)
        if tenant is not None and tenant.is_parked:
            tenant.is_parked = False
            line = self._new if tenant.is_new else self._old
            line.append(tenant)

    def _line(self) -> deque[Tenant]:
        """Return the line whose first tenant has the turn."""
        if self._new and (self._new_in_a_row < NEW_IN_A_ROW_MAX or not self._old):
            return self._new
        return self._old
