"""What messages can ask of a queue, and a queue be set to for them, as options of commands (docs/delivery.md)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from cyclopts import Group, Parameter

from plait.cli.common.options import NOT_GIVEN, Duration, Time
from plait.wire.delivery import CORRELATION_ID, REPLY_TO, Delivery

WISHES = Group("What the message asks for (queues only)", sort_key=50)
RULES = Group("Times and ids of messages", sort_key=50)
SERVING = Group("Consumers", sort_key=60)


@Parameter(name="*", group=WISHES)
@dataclass(frozen=True)
class Wishes:
    """Of `plait publish`."""

    delay: Annotated[Duration, Parameter(help="Deliver it so long after it is stored: 30s, 15m, 12h.")] = NOT_GIVEN
    deliver_at: Annotated[Time, Parameter(help="Deliver it then, and not before: 2026-01-31T12:00:00Z.")] = 0
    ttl: Annotated[Duration, Parameter(help="Deliver it no more when it could be delivered for so long.")] = (
        NOT_GIVEN
    )
    expires_at: Annotated[Time, Parameter(help="Deliver it no more from then on.")] = 0
    priority: Annotated[int, Parameter(help="0 to 9; the highest first.")] = 0
    group: Annotated[str, Parameter(help="Of a group one message is out at a time, in order.")] = ""
    dedup_id: Annotated[str, Parameter(help="Of messages with the same one only the first is delivered.")] = ""
    correlation_id: Annotated[
        str, Parameter(help="Which request it is, or is the answer to; for programs, as --reply-to.")
    ] = ""
    reply_to: Annotated[str, Parameter(help="The queue to which an answer goes.")] = ""

    def headers(self) -> list[tuple[str, bytes]]:
        """As the message carries it. Raises BadRequest for what no message can ask."""
        told = ((CORRELATION_ID, self.correlation_id), (REPLY_TO, self.reply_to))
        asked = Delivery(
            deliver_at_ms=self.deliver_at,
            expires_at_ms=self.expires_at,
            delay_ms=None if self.delay == NOT_GIVEN else self.delay,
            ttl_ms=None if self.ttl == NOT_GIVEN else self.ttl,
            priority=self.priority,
            group=self.group,
            dedup=self.dedup_id,
        )
        return [*asked.headers(), *((name, text.encode()) for name, text in told if text)]


@Parameter(name="*", group=RULES)
@dataclass(frozen=True)
class Rules:
    """Of `plait queue create`."""

    delay: Annotated[
        Duration, Parameter(help="How long a message waits, unless it says otherwise. Default 0.")
    ] = NOT_GIVEN
    message_ttl: Annotated[
        Duration, Parameter(help="How long a message can be delivered, unless it says less. Default always.")
    ] = NOT_GIVEN
    expired: Annotated[
        Literal["drop", "dead-letter"] | None, Parameter(help="What becomes of what has expired. Default drop.")
    ] = None
    dedup_window: Annotated[Duration, Parameter(help="How long a deduplication id is remembered. Default 5m.")] = (
        NOT_GIVEN
    )

    def given(self) -> dict[str, Any]:
        """By the names of the settings."""
        return {
            "delay_ms": self.delay,
            "message_ttl_ms": self.message_ttl,
            "expired": NOT_GIVEN if self.expired is None else self.expired,
            "dedup_window_ms": self.dedup_window,
        }


@Parameter(name="*", group=SERVING)
@dataclass(frozen=True)
class Serving:
    """Of `plait queue create`: how it serves its consumers (docs/consuming.md)."""

    single_active_consumer: Annotated[bool, Parameter(negative="", help="Serve one, the others wait.")] = False
    leases: Annotated[
        Literal["durable", "soft"] | None,
        Parameter(help="Deliver before (soft) or after the lease is replicated. Default durable."),
    ] = None
    max_deliver_records_per_s: Annotated[
        int | None, Parameter(help="Messages a second to all of them, per partition. Default none.")
    ] = None
    auto_delete: Annotated[bool, Parameter(negative="", help="Delete it when the last one has gone.")] = False
    expires: Annotated[Duration, Parameter(help="Delete it when nobody has used it for so long.")] = NOT_GIVEN

    def given(self) -> dict[str, Any]:
        """By the names of the settings."""
        rate = self.max_deliver_records_per_s
        return {
            "single_active_consumer": self.single_active_consumer or NOT_GIVEN,
            "leases": NOT_GIVEN if self.leases is None else self.leases,
            "max_deliver_records_per_s": NOT_GIVEN if rate is None else rate,
            "auto_delete": self.auto_delete or NOT_GIVEN,
            "expires_ms": self.expires,
        }


@Parameter(name="*", group=SERVING)
@dataclass(frozen=True)
class Beside:
    """Of `plait consume`: how it stands to other consumers of a queue."""

    priority: Annotated[int, Parameter(help="Those of a lower one are served while this one has enough.")] = 0
    exclusive: Annotated[bool, Parameter(negative="", help="Be the only consumer, or fail.")] = False
