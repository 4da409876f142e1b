"""Flag groups for message delivery options, queue delivery settings and consumer options.

NOT_GIVEN stands for an omitted flag. None cannot do that for a `Duration`, where it means that the user passed
"none".
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from cyclopts import Group, Parameter

from plait.cli.common.options import NOT_GIVEN, Duration, Time
from plait.wire.headers.delivery import CORRELATION_ID, REPLY_TO, Delivery

DELIVERY_GROUP = Group("Delivery options (queues only)", sort_key=50)
TIMING_GROUP = Group("Delay, expiry and deduplication", sort_key=50)
CONSUMERS_GROUP = Group("Consumers", sort_key=60)


@Parameter(name="*", group=DELIVERY_GROUP)
@dataclass(frozen=True)
class DeliveryFlags:
    delay: Annotated[Duration, Parameter(help="Delay delivery by this long, such as 30s or 15m.")] = NOT_GIVEN
    deliver_at: Annotated[Time, Parameter(help="Delay delivery until this time: 2026-01-31T12:00:00Z.")] = 0
    ttl: Annotated[Duration, Parameter(help="Message TTL, counted from when the message becomes available.")] = (
        NOT_GIVEN
    )
    expires_at: Annotated[Time, Parameter(help="Time at which the message expires.")] = 0
    priority: Annotated[int, Parameter(help="Priority from 0 to 9. Higher priorities are delivered first.")] = 0
    group: Annotated[str, Parameter(help="Message group. Its messages are delivered one at a time, in order.")] = (
        ""
    )
    dedup_id: Annotated[
        str, Parameter(help="Drop the message if the queue saw this ID within its --dedup-window.")
    ] = ""
    correlation_id: Annotated[str, Parameter(help="Correlation ID that matches a reply to its request.")] = ""
    reply_to: Annotated[str, Parameter(help="Queue that replies should be sent to.")] = ""

    def headers(self) -> list[tuple[str, bytes]]:
        """Encode the options as message headers. Raises BadRequest for invalid values."""
        reply_headers = ((CORRELATION_ID, self.correlation_id), (REPLY_TO, self.reply_to))
        delivery = Delivery(
            deliver_at_ms=self.deliver_at,
            expires_at_ms=self.expires_at,
            delay_ms=None if self.delay == NOT_GIVEN else self.delay,
            ttl_ms=None if self.ttl == NOT_GIVEN else self.ttl,
            priority=self.priority,
            group=self.group,
            dedup=self.dedup_id,
        )
        return [*delivery.headers(), *((name, text.encode()) for name, text in reply_headers if text)]


@Parameter(name="*", group=TIMING_GROUP)
@dataclass(frozen=True)
class TimingFlags:
    delay: Annotated[Duration, Parameter(help="Delivery delay for messages that set none. Default 0s.")] = (
        NOT_GIVEN
    )
    message_ttl: Annotated[
        Duration, Parameter(help="Message TTL. A message may set a shorter one. Default unlimited.")
    ] = NOT_GIVEN
    expired: Annotated[
        Literal["drop", "dead-letter"] | None, Parameter(help="Policy for expired messages. Default drop.")
    ] = None
    dedup_window: Annotated[Duration, Parameter(help="How long deduplication IDs are remembered. Default 5m.")] = (
        NOT_GIVEN
    )

    def to_settings(self) -> dict[str, Any]:
        """Return the values keyed by queue setting name."""
        return {
            "delay_ms": self.delay,
            "message_ttl_ms": self.message_ttl,
            "expired": NOT_GIVEN if self.expired is None else self.expired,
            "dedup_window_ms": self.dedup_window,
        }


@Parameter(name="*", group=CONSUMERS_GROUP)
@dataclass(frozen=True)
class DispatchFlags:
    """Flags of `plait queue create` that control dispatch to consumers and automatic deletion."""

    single_active_consumer: Annotated[
        bool, Parameter(negative="", help="Deliver to one consumer at a time; the others stand by.")
    ] = False
    leases: Annotated[
        Literal["durable", "soft"] | None,
        Parameter(
            help=(
                "Whether the record of which consumer holds a message is replicated before delivery "
                "(durable) or kept in memory on the leader, saving disk writes (soft). Default durable."
            )
        ),
    ] = None
    max_deliver_records_per_s: Annotated[
        float | None,
        Parameter(help="Delivery rate limit of the whole queue, such as 20 or 0.5. Default unlimited."),
    ] = None
    max_deliver_records_per_key_per_s: Annotated[
        float | None, Parameter(help="Delivery rate limit of each key, or tenant of --fair-by. Default unlimited.")
    ] = None
    fair_by: Annotated[
        str | None, Parameter(help="Let tenants take turns. Where a message names its tenant: key or header:NAME.")
    ] = None
    auto_delete: Annotated[
        bool, Parameter(negative="", help="Delete the queue when its last consumer leaves.")
    ] = False
    expires: Annotated[Duration, Parameter(help="Delete the queue after it has been unused for this long.")] = (
        NOT_GIVEN
    )

    def to_settings(self) -> dict[str, Any]:
        """Return the values keyed by queue setting name."""
        return {
            "single_active_consumer": self.single_active_consumer or NOT_GIVEN,
            "leases": NOT_GIVEN if self.leases is None else self.leases,
            "max_deliver_records_per_s": _rate(self.max_deliver_records_per_s),
            "max_deliver_records_per_key_per_s": _rate(self.max_deliver_records_per_key_per_s),
            "fair_by": NOT_GIVEN if self.fair_by is None else self.fair_by,
            "auto_delete": self.auto_delete or NOT_GIVEN,
            "expires_ms": self.expires,
        }


def _rate(rate: float | None) -> Any:
    """A whole number is sent as an integer, which is all that a broker of 0.5.0 accepts."""
    if rate is None:
        return NOT_GIVEN
    return int(rate) if rate.is_integer() else rate


@Parameter(name="*", group=CONSUMERS_GROUP)
@dataclass(frozen=True)
class ConsumerFlags:
    """Flags of `plait consume` that apply only to queues."""

    priority: Annotated[
        int, Parameter(help="Consumer priority. Lower priorities are served only while higher ones are busy.")
    ] = 0
    exclusive: Annotated[
        bool, Parameter(negative="", help="Consume exclusively. Fails if the queue has other consumers.")
    ] = False
