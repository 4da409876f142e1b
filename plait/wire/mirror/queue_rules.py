"""What a broker does with a queue's messages while no client consumes them, in the same terms for every broker."""

from __future__ import annotations

from typing import Any

from msgspec import Struct, field


class QueueRules(Struct, frozen=True):
    """The settings in effect, after policies. None means that there is no such limit."""

    max_messages: int | None = None
    max_bytes: int | None = None
    drops_when_full: bool = False
    """Whether a full queue removes its oldest messages, instead of refusing new ones."""
    ttl_ms: int | None = None
    expires_ms: int | None = None
    """After this long without use, the queue is deleted with its messages."""
    is_temporary: bool = False
    """Whether the queue is deleted when its consumers or its connection go away."""
    dead_letter_exchange: str | None = None
    """The empty name is the default exchange, whose routing key names a queue."""
    dead_letter_key: str | None = None
    dead_letters_expired: bool = False
    """Whether a message that reaches its TTL is dead-lettered, and not dropped."""
    retries_dead_letters: bool = False
    """Whether it has RabbitMQ's at-least-once strategy, which needs a queue that refuses messages when full."""
    max_deliveries: int | None = None
    has_single_active_consumer: bool = False

    @property
    def has_length_limit(self) -> bool:
        return self.max_messages is not None or self.max_bytes is not None


class Exchange(Struct, frozen=True):
    name: str
    type: str
    alternate: str = ""
    """The exchange that gets what this one cannot route."""


class Binding(Struct, frozen=True):
    source: str
    destination: str
    destination_type: str
    """Either "queue" or "exchange"."""
    routing_key: str = ""
    arguments: dict[str, Any] = {}


class Policy(Struct, frozen=True):
    name: str
    pattern: str
    definition: dict[str, Any]
    apply_to: str = field(default="all", name="apply-to")
    priority: int = 0
    is_operator: bool = False


class VirtualHost(Struct):
    """The definitions of one virtual host, other than its queues."""

    exchanges: list[Exchange] = []
    bindings: list[Binding] = []
    policies: list[Policy] = []
    default_queue_type: str = "classic"
    description: str = ""
    tags: list[str] = []
