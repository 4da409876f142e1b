"""Native protocol requests for transactions.

BEGIN_TRANSACTION returns a producer id and epoch, which the transaction's later requests and batches carry.
JOIN_TRANSACTION must add a partition before PUBLISH or TAKE_IN_TRANSACTION uses it. COMMIT_IN_TRANSACTION needs no
join. END_TRANSACTION commits or aborts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, U31, U63, Layout, boolean, partitions_by_topic, ranges
from plait.wire.kinds import (
    BEGIN_TRANSACTION,
    COMMIT_IN_TRANSACTION,
    DESCRIBE_TRANSACTION,
    END_TRANSACTION,
    JOIN_TRANSACTION,
    TAKE_IN_TRANSACTION,
    TAKE_RANGES_MAX,
    TRANSACTIONS,
)
from plait.wire.requests import POSITIONS, Request, request


@dataclass(slots=True)
class BeginTransaction(Request):
    """Begin a transaction. An ongoing transaction with the same id is aborted, and its producer is fenced."""

    KIND = BEGIN_TRANSACTION
    transaction: str
    timeout_ms: int
    """Time after which the broker aborts the transaction."""


@dataclass(slots=True)
class JoinTransaction(Request):
    """Add partitions to a transaction before using them."""

    KIND = JOIN_TRANSACTION
    transaction: str
    producer_id: int
    epoch: int
    partitions: Mapping[str, Sequence[int]]
    """Partition numbers by topic or queue name."""


@dataclass(slots=True)
class TakeInTransaction(Request):
    """Atomically acknowledge leased records in a partition that the transaction has joined."""

    KIND = TAKE_IN_TRANSACTION
    transaction: str
    producer_id: int
    epoch: int
    name: str
    partition: int
    subscription: str
    ranges: Sequence[tuple[int, int, int]]
    """Inclusive ranges, as (lease id, first offset, last offset)."""


@dataclass(slots=True)
class CommitInTransaction(Request):
    """Commit a stream subscription's offsets as part of a transaction."""

    KIND = COMMIT_IN_TRANSACTION
    OMIT_LAST_IF = -1
    transaction: str
    producer_id: int
    epoch: int
    subscription: str
    member: str
    """The consumer group member, or empty for a standalone reader."""
    generation: int
    name: str
    positions: Sequence[tuple[int, int]]
    sought: int = -1
    """Identifies the last offset reset (seek) the reader saw. After a newer one, these offsets are ignored."""


@dataclass(slots=True)
class EndTransaction(Request):
    """Commit or abort a transaction. Retries return the same outcome."""

    KIND = END_TRANSACTION
    transaction: str
    producer_id: int
    epoch: int
    committed: bool


@dataclass(slots=True)
class Transactions(Request):
    """List the transactions that have not ended."""

    KIND = TRANSACTIONS


@dataclass(slots=True)
class DescribeTransaction(Request):
    """Describe the latest transaction of a transactional id."""

    KIND = DESCRIBE_TRANSACTION
    transaction: str


_KEY = (NAME, U63, U31)
_LEASED = ranges("lease_id first_offset last_offset", TAKE_RANGES_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("BEGIN_TRANSACTION", BeginTransaction, NAME, U31),
    request("JOIN_TRANSACTION", JoinTransaction, *_KEY, partitions_by_topic),
    request("TAKE_IN_TRANSACTION", TakeInTransaction, *_KEY, NAME, U31, NAME, _LEASED),
    request("COMMIT_IN_TRANSACTION", CommitInTransaction, *_KEY, NAME, NAME, U63, NAME, POSITIONS, U63),
    request("END_TRANSACTION", EndTransaction, *_KEY, boolean),
    request("TRANSACTIONS", Transactions),
    request("DESCRIBE_TRANSACTION", DescribeTransaction, NAME),
)
