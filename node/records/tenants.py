"""Reads the tenant of each record, from its key or a header.

In a fair queue, tenants take turns to have their messages delivered. The queue's `fair_by` setting says where a
record has its tenant's name: BY_KEY, or BY_HEADER followed by the name of a header.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from node.delivery.fairness.tenant_index import NO_TENANT, TenantStart
from plait.wire.batch import Record, as_bytes, read_headers
from plait.wire.tenants import BY_HEADER, BY_KEY, SQS_GROUP
from replication.runtime.environment import Buffer

NAME_BYTES_MAX = 128
"""The end of a longer name is replaced by a hash, to bound memory."""
CACHED_BYTES_MAX = 4 << 20
CACHE_ENTRY_BYTES = 100
"""What a cached name costs beside its text."""
_SQS_GROUP = SQS_GROUP.encode()


def may_have_sqs_groups(batch: Buffer) -> bool:
    """Search a batch's raw bytes for the name of the header with an SQS MessageGroupId, without parsing it."""
    return _SQS_GROUP in as_bytes(batch)


class TenantReader:
    """Extracts tenant names. A cache saves parsing, and lets a tenant's records share one copy of the name."""

    def __init__(self, fair_by: str) -> None:
        self._is_by_key = fair_by == BY_KEY
        self._header = fair_by.removeprefix(BY_HEADER)
        self._by_source: dict[bytes, bytes] = {}  # maps a *source* (a key, or encoded headers) to its tenant
        self._names: dict[bytes, bytes] = {}  # the shared copy of each name
        self._cached_bytes = 0

    def starts(self, records: Iterable[Record]) -> list[TenantStart]:
        """Return the offsets at which the tenant changes. Raises BatchInvalid."""
        starts: list[TenantStart] = []
        previous = None
        for record in records:
            source = (record.key or NO_TENANT) if self._is_by_key else record.packed_headers
            tenant = self._by_source.get(source)
            if tenant is None:
                tenant = self._parse(source)
            if tenant != previous:
                starts.append((record.offset, tenant))
                previous = tenant
        return starts

    def clear_cache(self) -> None:
        self._by_source.clear()
        self._names.clear()
        self._cached_bytes = 0

    def _parse(self, source: bytes) -> bytes:
        if self._is_by_key:
            name = source
        else:
            name = dict(read_headers(source)).get(self._header) or NO_TENANT
        if len(name) > NAME_BYTES_MAX:
            suffix = b"..." + sha256(name).hexdigest()[:16].encode()
            name = name[: NAME_BYTES_MAX - len(suffix)] + suffix
        if self._cached_bytes >= CACHED_BYTES_MAX:
            self.clear_cache()
        name = self._names.setdefault(name, name)
        self._by_source[source] = name
        self._cached_bytes += len(source) + CACHE_ENTRY_BYTES
        return name
