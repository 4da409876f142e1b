"""Native protocol requests for transactions.

BEGIN_TRANSACTION returns a producer id and epoch, which the transaction's later requests and batches carry.
JOIN_TRANSACTION must add a partition before PUBLISH or TAKE_IN_TRANSACTION uses it. COMMIT_IN_TRANSACTION needs no
join. END_TRANSACTION commits or aborts.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.features import (
    TAKE_RANGES_MAX,
)
from plait.wire.native.fields import U31, U63, partitions_by_topic, ranges
from plait.wire.native.requests.core import POSITIONS

_TAKEN = ranges("lease_id first_offset last_offset", TAKE_RANGES_MAX)


@request(70, "BEGIN_TRANSACTION", last_optional=True)
class BeginTransaction(Request):
    """Begin a transaction. An ongoing transaction with the same id is aborted, and its producer is fenced."""

    transaction: str
    timeout_ms: Annotated[int, U31]
    """Time after which the broker aborts the transaction."""
    attempt: Annotated[int, U63] = 0
    """Lets the broker refuse a late request, which would abort the same client's newer transaction.

    The high bits identify the client, and the low 32 count its BEGIN_TRANSACTION requests. 0 skips the check.
    """


@request(71, "JOIN_TRANSACTION")
class JoinTransaction(Request):
    """Add partitions to a transaction before using them."""

    transaction: str
    producer_id: Annotated[int, U63]
    epoch: Annotated[int, U31]
    partitions: Annotated[Mapping[str, Sequence[int]], partitions_by_topic]
    """Partition numbers by topic or queue name."""


@request(72, "TAKE_IN_TRANSACTION")
class TakeInTransaction(Request):
    """Atomically acknowledge leased records in a partition that the transaction has joined."""

    transaction: str
    producer_id: Annotated[int, U63]
    epoch: Annotated[int, U31]
    name: str
    partition: Annotated[int, U31]
    subscription: str
    ranges: Annotated[Sequence[tuple[int, int, int]], _TAKEN]
    """Inclusive ranges, as (lease id, first offset, last offset)."""


@request(73, "COMMIT_IN_TRANSACTION", last_optional=True)
class CommitInTransaction(Request):
    """Commit a stream subscription's offsets as part of a transaction."""

    transaction: str
    producer_id: Annotated[int, U63]
    epoch: Annotated[int, U31]
    subscription: str
    member: str
    """The consumer group member, or empty for a standalone reader."""
    generation: Annotated[int, U63]
    name: str
    positions: Annotated[Sequence[tuple[int, int]], POSITIONS]
    sought: Annotated[int, U63] = -1
    """Identifies the last offset reset (seek) the reader saw. After a newer one, these offsets are ignored.

    The default, -1, is not sent, and skips the check.
    """


@request(74, "END_TRANSACTION")
class EndTransaction(Request):
    """Commit or abort a transaction. Retries return the same outcome."""

    transaction: str
    producer_id: Annotated[int, U63]
    epoch: Annotated[int, U31]
    committed: bool


@request(75, "TRANSACTIONS", read_only=True)
class Transactions(Request):
    """List the transactions that have not ended."""


@request(76, "DESCRIBE_TRANSACTION", read_only=True)
class DescribeTransaction(Request):
    """Describe the latest transaction of a transactional id."""

    transaction: str
