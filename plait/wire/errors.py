"""Plait's errors: one class and one stable code per cause.

The broker and the SDK raise the same classes, and gateways translate them for the wire.
"""

from __future__ import annotations

from typing import Any, ClassVar


class PlaitError(Exception):
    """Base class of all Plait errors.

    `code` is a stable identifier for programs. If `retriable` is true, the same request may succeed later. If
    `unknown` is true, the request may have taken effect, so only idempotent requests are safe to retry.
    """

    code: ClassVar[str] = "internal"
    retriable: ClassVar[bool] = False
    unknown: ClassVar[bool] = False

    def __init__(self, message: str, **details: Any) -> None:
        super().__init__(message)
        self.message = message
        self.details = details

    def __str__(self) -> str:
        return f"{self.message} [{self.code}]"

    @property
    def retry_after_s(self) -> float:
        """The retry delay in seconds that the broker suggests for Overloaded and StorageFull, or 0."""
        return float(self.details.get("retry_after_ms", 0)) / 1000


class InternalError(PlaitError):
    """The broker hit a bug. Its log has the details."""


class BadRequest(PlaitError):
    """The request is malformed or violates the protocol, and had no effect."""

    code = "bad_request"


class UnsupportedVersion(PlaitError):
    """The client and the broker have no protocol version in common. The connection is closed."""

    code = "unsupported_version"


class TlsFailed(PlaitError):
    """A certificate was rejected, or only one side uses TLS. The connection is closed."""

    code = "tls_failed"


class AuthenticationFailed(PlaitError):
    """The user name or password is missing or wrong. The connection is closed, and the SDK does not retry."""

    code = "authentication_failed"


class PermissionDenied(PlaitError):
    """The user lacks a permission that the request needs, or the client has not logged in."""

    code = "permission_denied"


class NameInvalid(PlaitError):
    """A name is reserved, has an invalid length, or contains invalid characters."""

    code = "name_invalid"


class NotFound(PlaitError):
    """The topic, queue, partition, subscription or node does not exist."""

    code = "not_found"


class AlreadyExists(PlaitError):
    """A resource with this name exists with different settings. Nothing was changed."""

    code = "already_exists"


class InUse(PlaitError):
    """The operation requires a resource to be unused, but it is in use. Nothing was changed."""

    code = "in_use"


class WrongKind(PlaitError):
    """A queue operation was used on a topic, or a topic operation on a queue."""

    code = "wrong_kind"


class SettingInvalid(PlaitError):
    """A setting is unknown or its value is out of range."""

    code = "setting_invalid"


class RecordTooLarge(PlaitError):
    """A record or batch is over its limit; `details` has limit_bytes and size_bytes. It was not stored."""

    code = "record_too_large"


class BatchInvalid(PlaitError):
    """A record batch is damaged: length, checksum, counts or compression. It was not stored."""

    code = "batch_invalid"


class OffsetOutOfRange(PlaitError):
    """The offset is before the first retained record or after the end. `details` has start and end."""

    code = "offset_out_of_range"


class SequenceOutOfOrder(PlaitError):
    """An idempotent producer's sequence has a gap. The batch was not stored; create a new producer."""

    code = "sequence_out_of_order"


class ProducerFenced(PlaitError):
    """A newer epoch of this producer exists. The batch was not stored."""

    code = "producer_fenced"


class TransactionAborted(PlaitError):
    """The transaction was aborted and had no effect. `details["why"]`, if present, gives the reason."""

    code = "transaction_aborted"


class LeaseLost(PlaitError):
    """The lease expired, or the message was requeued, claimed by another consumer or purged."""

    code = "lease_lost"


class StaleGeneration(PlaitError):
    """The reader is not a member of the consumer group, or no longer owns the partitions.

    The request had no effect. `details["partitions"]`, if present, lists the lost partitions.
    """

    code = "stale_generation"


class Overloaded(PlaitError):
    """The broker is applying backpressure and stored nothing. `details` has reason and retry_after_ms."""

    code = "overloaded"
    retriable = True


class LimitReached(PlaitError):
    """A broker limit was reached, such as the number of connections, consumers, topics or pending requests.

    `details["reason"]` names the limit.
    """

    code = "limit_reached"
    retriable = True


class StorageFull(PlaitError):
    """Disks are nearly full and nothing was stored. Consuming and acknowledging still work.

    `details` has reason and retry_after_ms.
    """

    code = "storage_full"
    retriable = True


class StorageDamaged(PlaitError):
    """Part of the partition's data on disk is damaged: it is not served. `details` has file and position."""

    code = "storage_damaged"


class NotLeader(PlaitError):
    """This node is not the leader. The request had no effect and should be sent to the leader.

    If known, `details` has the node id as leader (0 if there is no leader) and its "host:port" as address.
    """

    code = "not_leader"
    retriable = True


class Unavailable(PlaitError):
    """There is no connection, or no node can serve the request now. The request had no effect."""

    code = "unavailable"
    retriable = True


class OutcomeUnknown(PlaitError):
    """The connection or leadership was lost while the request was in flight. The request may have taken effect."""

    code = "outcome_unknown"
    retriable = True
    unknown = True


class TimedOut(PlaitError):
    """The request timed out before processing began, and had no effect."""

    code = "timed_out"
    retriable = True


class Closed(PlaitError):
    """The client, producer or consumer was closed. Nothing was done."""

    code = "closed"


def _all_classes(base: type[PlaitError]) -> dict[str, type[PlaitError]]:
    found = {base.code: base}
    for child in base.__subclasses__():
        found |= _all_classes(child)
    return found


BY_CODE: dict[str, type[PlaitError]] = _all_classes(PlaitError) | {"internal": InternalError}


def from_wire(code: str, message: str, details: dict[str, Any]) -> PlaitError:
    """Rebuild an error received over the network. An unknown code becomes an InternalError."""
    keys = {key: value for key, value in details.items() if isinstance(key, str)}
    kind = BY_CODE.get(code)
    if kind is None:
        return InternalError(f"{message} (unknown code {code})", **keys)
    return kind(message, **keys)
