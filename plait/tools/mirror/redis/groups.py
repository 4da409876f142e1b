"""Makes a stream's consumer groups in the target equal to the source's.

This deletes the groups, consumers and pending entries that the source lacks. So the caller must first check that
the source is still the stream that was copied. Entry IDs are held as integers (`parse_id`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.redis.server import Command, RedisServer, format_id, parse_id, parse_map

PENDING_PAGE = 2_000
IDLE_STEP_MS = 100
"""Idle times are rounded down to a multiple of this, so that entries delivered together share one XCLAIM."""
RENEWED_MS = 10_000
"""If a copy has been idle this much longer than its original, the consumer has renewed its claim."""


@dataclass(frozen=True, slots=True)
class Pending:
    consumer: bytes
    deliveries: int
    idle_ms: int = field(compare=False)


@dataclass
class Group:
    last_id: int
    entries_read: int | None = field(compare=False)
    consumers: set[bytes] = field(default_factory=set)
    pending: dict[int, Pending] = field(default_factory=dict)


def read_groups(
    server: RedisServer, key: bytes, between_pages: Callable[[], None] = lambda: None
) -> dict[bytes, Group]:
    """Read a stream's groups, by name. `between_pages` lets the caller work during a long read.

    A group's position is read first, so that every unacknowledged entry before it is among the pending ones.
    """
    between_pages()
    groups = {}
    for info in map(parse_map, server.call("XINFO", "GROUPS", key)):
        name = info[b"name"]
        group = Group(parse_id(info[b"last-delivered-id"]), info[b"entries-read"])
        groups[name] = group
        if info[b"pending"]:
            group.pending = dict(_read_pending(server, key, name, between_pages))
        if info[b"consumers"]:
            group.consumers = {
                parse_map(consumer)[b"name"] for consumer in server.call("XINFO", "CONSUMERS", key, name)
            }
    return groups


def _read_pending(
    server: RedisServer, key: bytes, group: bytes, between_pages: Callable[[], None]
) -> Iterator[tuple[int, Pending]]:
    after = b"-"
    while rows := server.call("XPENDING", key, group, after, "+", PENDING_PAGE):
        for entry_id, consumer, idle_ms, deliveries in rows:
            yield parse_id(entry_id), Pending(consumer, deliveries, idle_ms)
        last_id, *_ = rows[-1]
        after = b"(" + last_id  # "(" makes the bound exclusive
        between_pages()


def changes(key: bytes, wanted: dict[bytes, Group], current: dict[bytes, Group], copied_id: int) -> list[Command]:
    """Return the commands that turn the `current` groups into the `wanted` ones.

    No group's position or pending entry goes beyond `copied_id`, the last entry that the target has.
    """
    commands: list[Command] = [("XGROUP", "DESTROY", key, name) for name in current.keys() - wanted.keys()]
    for name, group in wanted.items():
        old = current.get(name)
        if old is None:
            old = Group(0, None)
            commands.append(("XGROUP", "CREATE", key, name, "0"))
        commands += [
            ("XGROUP", "CREATECONSUMER", key, name, consumer) for consumer in group.consumers - old.consumers
        ]
        commands += _pending_changes(key, name, group, old, copied_id)
        commands += [
            ("XGROUP", "DELCONSUMER", key, name, consumer) for consumer in old.consumers - group.consumers
        ]
        if (group.last_id, group.entries_read) != (old.last_id, old.entries_read):
            entries_read = group.entries_read
            if entries_read is None or group.last_id > copied_id:
                entries_read = -1  # which Redis takes as unknown
            last_id = format_id(min(group.last_id, copied_id))
            commands.append(("XGROUP", "SETID", key, name, last_id, "ENTRIESREAD", entries_read))
    return commands


def _pending_changes(key: bytes, name: bytes, group: Group, old: Group, copied_id: int) -> Iterator[Command]:
    """Yield the commands that give the target's group (`old`) the pending entries of the source's (`group`)."""
    for acknowledged in in_parts(sorted(old.pending.keys() - group.pending.keys())):
        yield "XACK", key, name, *map(format_id, acknowledged)
    # The IDs to claim, by (consumer, delivery count, idle time).
    claims: dict[tuple[bytes, int, int], list[str]] = defaultdict(list)
    for entry_id, pending in group.pending.items():
        if entry_id <= copied_id and _must_claim(pending, old.pending.get(entry_id)):
            idle_ms = pending.idle_ms // IDLE_STEP_MS * IDLE_STEP_MS
            claims[pending.consumer, pending.deliveries, idle_ms].append(format_id(entry_id))
    for (consumer, deliveries, idle_ms), entry_ids in claims.items():
        for part in in_parts(entry_ids):
            # Redis lists an entry that was released with XNACK with no consumer and a negative idle time. Such an
            # entry is released in the target too. Any other is claimed for its consumer.
            has_consumer = consumer in group.consumers or idle_ms >= 0
            if has_consumer:
                options = ("IDLE", idle_ms, "RETRYCOUNT", deliveries, "FORCE", "JUSTID")
                yield "XCLAIM", key, name, consumer, 0, *part, *options  # 0 is the minimum idle time
            else:
                yield "XNACK", key, name, "FAIL", "IDS", len(part), *part, "RETRYCOUNT", deliveries, "FORCE"


def _must_claim(pending: Pending, copy: Pending | None) -> bool:
    return copy is None or copy != pending or copy.idle_ms - pending.idle_ms > RENEWED_MS


def group_text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
