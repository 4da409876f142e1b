"""Finds the noisy tenants of a fair queue: those that already hold their share of the unacknowledged records.

Tenants take turns to have their records delivered. A noisy one misses its turn if another tenant can use it.
"""

from __future__ import annotations

from collections import Counter

from node.delivery.fairness.rotation import Rotation, Tenant
from node.delivery.fairness.tenant_index import TenantIndex

SKIPPED_TURNS_MAX = 100
"""A noisy tenant misses at most this many turns in a row, so that it does not starve."""
SHARE_RECORDS_MIN = 2
"""The smallest share. With 1, a single message that is never settled would make its tenant noisy."""
SHARES_MAX = 50
"""The records in flight are divided into at most this many shares, which bounds the number of noisy tenants."""
RECOUNT_MS = 50
"""How often the records in flight are counted."""
RECOUNT_PARTS = 8
FEW_RECORDS = 100
"""Up to this many records in flight are cheap to count, so a recount need not wait for RECOUNT_MS. It is then due
once 1 / RECOUNT_PARTS as many records have been selected: after a count of 80, that is after 10 more.
"""


class NoisyTenants:
    __slots__ = ("_counts", "_index", "_noisy", "_recount_ms", "_share", "_taken", "_total")

    def __init__(self, index: TenantIndex) -> None:
        self._index = index
        self._counts: Counter[bytes] = Counter()  # records in flight, by tenant
        self._total = 0  # records in flight at the last count
        self._taken = 0  # records selected since the last count
        self._recount_ms = 0
        self._share = SHARE_RECORDS_MIN
        self._noisy: set[bytes] = set()

    def update(self, rotation: Rotation, wanted: int, now_ms: int) -> None:
        """Recompute the share and the noisy tenants, if that is due, before `wanted` more records are selected."""
        if len(rotation.tenants) < 2:  # a single tenant takes nothing from others
            self._counts.clear()
            self._noisy.clear()
            self._recount_ms = 0
            return
        recounts_early = self._total <= FEW_RECORDS and self._taken * RECOUNT_PARTS >= self._total
        if not recounts_early and now_ms < self._recount_ms:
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
        quiet_tenants = rotation.in_line - len(self._noisy)
        return quiet_tenants > 0
