"""Plait's errors: one class and one stable code per cause.

The broker and the SDK raise the same classes, and gateways translate them for the wire.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, TypeVar, cast, dataclass_transform

T = TypeVar("T")
STRICT_ERROR_FIELDS: Final = False
"""Whether mypy checks an error's keyword arguments against its declared fields.

It is always false at run time and for applications. pyproject.toml makes Plait's own mypy run take it as true.
"""


class _Detail(NamedTuple):
    default: object


def detail(*, default: T, kw_only: bool = True) -> T:
    """Declare a read-only field of an error, which is stored in `details` under its name.

    A field that was not set reads as `default`, and is not sent. Only type checkers read `kw_only`.
    """
    return cast(T, _Detail(default))


class _ErrorWithDetails(Exception):
    """Makes each field that is declared with `detail` readable as an attribute, from `details`.

    The declarations are removed from the class, where they could collide with the attributes of a program's own
    subclass.
    """

    details: dict[str, Any]
    _detail_defaults: ClassVar[dict[str, object]] = {}

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        declared = {name: value.default for name, value in vars(cls).items() if isinstance(value, _Detail)}
        for name in declared:
            delattr(cls, name)
        if declared:
            cls._detail_defaults = cls._detail_defaults | declared

    if not TYPE_CHECKING:  # a misspelled field must remain a type error

        def __getattr__(self, name: str) -> object:
            if name not in self._detail_defaults:
                return object.__getattribute__(self, name)  # raises the usual AttributeError
            return self.details.get(name, self._detail_defaults[name])


# At run time `_TypedDetails` adds nothing. Only Plait's own mypy run sees the second definition.
if not STRICT_ERROR_FIELDS:

    class _TypedDetails(_ErrorWithDetails):
        pass

else:

    @dataclass_transform(eq_default=False, frozen_default=True, field_specifiers=(detail,))
    class _TypedDetails(_ErrorWithDetails):
        """Makes mypy accept exactly the declared fields as keyword arguments, and no assignment to them."""


class PlaitError(_TypedDetails):
    """Base class of all Plait errors.

    `code` is a stable identifier for programs. If `retriable` is true, the same request may succeed later. If
    `unknown` is true, the request may have taken effect, so only idempotent requests are safe to retry. `details`
    holds the fields that are set, by name.
    """

    code: ClassVar[str] = "internal"
    retriable: ClassVar[bool] = False
    unknown: ClassVar[bool] = False

    message: str
    reason: str = detail(default="")
    """A stable name for the cause, such as the limit that was reached."""
    retry_after_ms: int = detail(default=0)
    stored: int | None = detail(default=None)
    """How many messages or copies of a failed publish were stored."""
    records: int | None = detail(default=None)
    """How many records the error affects."""
    unavailable: list[int] | None = detail(default=None)
    """The partitions that a purge left out, because they have no leader."""
    counted: bool = detail(default=False)
    """Whether a node has counted the error in its metrics. Not sent to clients."""

    def __init__(self, message: str, **details: Any) -> None:
        super().__init__(message)
        self.message = message  # type: ignore[misc]  # mypy takes it for read-only, like the details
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
    field: str = detail(default="")
    """The invalid field of the request."""
    argument: str = detail(default="")
    """The invalid argument of a binding."""
    indexes: list[int] | None = detail(default=None)
    """The records that caused the refusal of a batch, by their index in it."""
    partitions: int | None = detail(default=None)
    """The partition count, if a message was sent to the wrong partition for its message group."""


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
    internal: bool = detail(default=False)
    """Whether the request was a publish to an internal exchange."""


class NameInvalid(PlaitError):
    """A name is reserved, has an invalid length, or contains invalid characters."""

    code = "name_invalid"


class NotFound(PlaitError):
    """The topic, queue, partition, subscription or node does not exist."""

    code = "not_found"
    exchange: str | None = detail(default=None)
    producer_id: int | None = detail(default=None)
    topic_id: int | None = detail(default=None)
    interrupted: bool = detail(default=False)
    """Whether the request asked for the next page of a partition export that the leader no longer has."""


class AlreadyExists(PlaitError):
    """A resource with this name exists with different settings. Nothing was changed."""

    code = "already_exists"
    field: str = detail(default="")
    """The exchange's setting that differs."""
    current: str | bool = detail(default="")  # that setting's stored value
    received: str | bool = detail(default="")  # its value in the request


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
    """A record or batch is over its limit. It was not stored."""

    code = "record_too_large"
    limit_bytes: int | None = detail(default=None)
    size_bytes: int | None = detail(default=None)


class BatchInvalid(PlaitError):
    """A record batch is damaged: length, checksum, counts or compression. It was not stored."""

    code = "batch_invalid"
    timestamp_ms: int | None = detail(default=None)
    """The record timestamp that the topic does not allow."""
    without_key: list[int] | None = detail(default=None)
    """The indexes in the batch of the records that lack the key that a compacted topic requires."""
    with_invalid_timestamp: list[int] | None = detail(default=None)
    """The indexes of the other records whose timestamps the topic does not allow.

    The two lists name every such record. If there are too many, neither is set.
    """


class OffsetOutOfRange(PlaitError):
    """The offset is before the first retained record or after the end."""

    code = "offset_out_of_range"
    start: int | None = detail(default=None)
    end: int | None = detail(default=None)


class SequenceOutOfOrder(PlaitError):
    """An idempotent producer's sequence has a gap. The batch was not stored; create a new producer."""

    code = "sequence_out_of_order"
    expected: int | None = detail(default=None)
    got: int | None = detail(default=None)


class ProducerFenced(PlaitError):
    """A newer epoch of this producer exists. The batch was not stored."""

    code = "producer_fenced"
    why: str = detail(default="")  # the reason for which the coordinator aborted the transaction
    epoch: int | None = detail(default=None)


class TransactionAborted(PlaitError):
    """The transaction was aborted and had no effect."""

    code = "transaction_aborted"
    why: str = detail(default="")  # the reason for which the coordinator aborted it
    epoch: int | None = detail(default=None)
    clock_ms: int | None = detail(default=None)
    """If a partition found that the transaction had timed out, the time on that partition's clock."""


class LeaseLost(PlaitError):
    """The lease expired, or the message was requeued, claimed by another consumer or purged."""

    code = "lease_lost"
    partition: int | None = detail(default=None)
    offset: int | None = detail(default=None)


class StaleGeneration(PlaitError):
    """The reader is not a member of the consumer group, or no longer owns the partitions. Nothing was done."""

    code = "stale_generation"
    partitions: list[Any] | None = detail(default=None)
    """The lost partitions."""
    sought: bool = detail(default=False)
    """Whether a seek has overridden the commit."""


class Overloaded(PlaitError):
    """The broker is applying backpressure and stored nothing."""

    code = "overloaded"
    retriable = True
    buffer_bytes: int | None = detail(default=None)
    """The size of the receiving node's buffer, if that is what is full."""
    fits: int | None = detail(default=None)
    """How many of a dead-letter batch's records the full queue has room for."""


class LimitReached(PlaitError):
    """A broker limit was reached, such as the number of connections, consumers, topics or pending requests.

    `reason` names the limit.
    """

    code = "limit_reached"
    retriable = True
    limit: int | None = detail(default=None)
    holder: str | None = detail(default=None)
    """For a quota, the name of the user or namespace."""


class StorageFull(PlaitError):
    """Disks are nearly full and nothing was stored. Consuming and acknowledging still work."""

    code = "storage_full"
    retriable = True


class StorageDamaged(PlaitError):
    """Part of the partition's data on disk is damaged: it is not served."""

    code = "storage_damaged"
    file: str = detail(default="")
    position: int | None = detail(default=None)
    group: int | None = detail(default=None)
    partition: int | None = detail(default=None)


class NotLeader(PlaitError):
    """This node is not the leader. The request had no effect and should be sent to the leader."""

    code = "not_leader"
    retriable = True
    leader: int = detail(default=0)
    """The leader's node id, or 0 if none is known."""
    address: str = detail(default="")
    """The leader's host:port."""
    term: int = detail(default=0)
    searched_ms: int = detail(default=0)
    """How long the node has already waited for a leader."""
    offline: bool = detail(default=False)
    """Whether the partition's own nodes are down, so that another node would find no leader either."""


LAST_ACTIVE_NODE: Final = "last_active_node"
FEATURE_LEVEL: Final = "feature_level"
"""The `reason` of an Unavailable whose request needs a newer version on some nodes."""


class Unavailable(PlaitError):
    """There is no connection, or no node can serve the request now. The request had no effect.

    With the `reason` "feature_level", the message names the nodes to upgrade first, and it is not `retriable`.
    Neither is it with "last_active_node", which refuses a drain.
    """

    code = "unavailable"
    retriable = True
    missing_nodes: list[int] | None = detail(default=None)
    """The nodes that a starting node waits for."""

    if not TYPE_CHECKING:  # type checkers derive the arguments from the declared fields

        def __init__(self, message: str, **details: Any) -> None:
            super().__init__(message, **details)
            if details.get("reason") in (FEATURE_LEVEL, LAST_ACTIVE_NODE):
                self.retriable = False


class OutcomeUnknown(PlaitError):
    """The connection or leadership was lost while the request was in flight. The request may have taken effect."""

    code = "outcome_unknown"
    retriable = True
    unknown = True
    forgotten: bool = detail(default=False)
    """Whether a retry cannot learn the outcome either."""


_NO_EFFECT = re.compile(r"[;:,.] (?:and |so )?(?:nothing was|(?:it|the batch) was not) ", re.IGNORECASE)
"""Matches the start of a clause such as "; nothing was done"."""


def cause_of(error: PlaitError) -> str:
    """Return an error's message without its claim that nothing happened, for quoting in an OutcomeUnknown."""
    return _NO_EFFECT.split(error.message, maxsplit=1)[0]


class TimedOut(PlaitError):
    """The request timed out before processing began, and had no effect."""

    code = "timed_out"
    retriable = True


class Closed(PlaitError):
    """The client, producer or consumer was closed. Nothing was done."""

    code = "closed"


def partial_purge_error(name: str, unavailable: list[int], records: int | None = None) -> OutcomeUnknown:
    """Build the error for a purge that skipped partitions.

    It is not Unavailable, which would mean that nothing was done, and would be retried.
    """
    count = "" if records is None else f" (this request removed {records:,})"
    return OutcomeUnknown(
        f"{name} was purged only in part{count}: these partitions have no leader and keep their messages: "
        f"{', '.join(map(str, unavailable))}; purge again when their nodes are back",
        forgotten=True,
        records=records,
        unavailable=unavailable,
    )


def _all_classes(base: type[PlaitError]) -> dict[str, type[PlaitError]]:
    by_code = {base.code: base}
    for child in base.__subclasses__():
        by_code |= _all_classes(child)
    return by_code


# PlaitError and InternalError share the code "internal". It is decoded as the latter.
BY_CODE: dict[str, type[PlaitError]] = _all_classes(PlaitError) | {"internal": InternalError}


def from_wire(code: str, message: str, details: dict[str, Any]) -> PlaitError:
    """Rebuild an error received over the network. An unknown code becomes an InternalError."""
    keys = {key: value for key, value in details.items() if isinstance(key, str)}
    kind = BY_CODE.get(code)
    if kind is None:
        return InternalError(f"{message} (unknown code {code})", **keys)
    return kind(message, **keys)
