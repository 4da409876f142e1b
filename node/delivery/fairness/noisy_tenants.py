"""Finds the waiting tenants that already have their share of the records in flight."""

from __future__ import annotations

from collections import Counter

from node.delivery.fairness.rotation import Rotation, Tenant
from node.delivery.fairness.tenant_index import TenantIndex

SKIPPED_TURNS_MAX = 100
SHARE_RECORDS_MIN = 2
"""So that one message that is never settled does not slow its tenant."""
SHARES_MAX = 50
"""A share is at least this part of the whole, which bounds the tenants that a selection passes over."""
RECOUNT_MS = 50
RECOUNT_PARTS = 8
FEW_RECORDS = 100
"""The records in flight are counted every RECOUNT_MS. Few are also counted whenever a part has been replaced."""


class NoisyTenants:
    __slots__ = ("_counts", "_index", "_noisy", "_recount_ms", "_share", "_taken", "_total")

    def __init__(self, index: TenantIndex) -> None:
        self._index = index
        self._counts: Counter[bytes] = Counter()
        self._total = 0
        self._taken = 0  # since the last count
        self._recount_ms = 0
        self._share = SHARE_RECORDS_MIN
        self._noisy: set[bytes] = set()

    def update(self, rotation: Rotation, wanted: int, now_ms: int) -> None:
        """Prepare for a selection of `wanted` records."""
        if len(rotation.tenants) < 2:
            self._counts.clear()
            self._noisy.clear()
            self._recount_ms = 0
            return
        has_changed = self._total <= FEW_RECORDS and self._taken * RECOUNT_PARTS >= self._total
        if not has_changed and now_ms < self._recount_ms:
            return
        self._counts = self._index.in_flight()
        self._total = self._counts.total()
        self._taken = 0
        self._recount_ms = now_ms + RECOUNT_MS
        shares = min(SHARES_MAX, len(rotation.tenants))
        self._share = max(SHARE_RECORDS_MIN, (self._total + wanted) // shares)
        full = (name for name, count in self._counts.items() if count >= self._share)
        self._noisy = {name for name in full if name in rotation.tenants}

    def on_taken(self, tenant: Tenant, records: int) -> None:
        self._taken += records
        self._counts[tenant.name] += records
        if self._counts[tenant.name] >= self._share:
            self._noisy.add(tenant.name)

    def must_skip(self, tenant: Tenant, rotation: Rotation) -> bool:
        if tenant.name not in self._noisy or tenant.turns_skipped >= SKIPPED_TURNS_MAX:
            return False
        return len(rotation.tenants) > len(self._noisy)  # another one can use the turn
