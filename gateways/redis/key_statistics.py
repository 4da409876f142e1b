"""INFO's section Keyspace, and MEMORY USAGE."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError
from gateways.redis.keys import Keys, type_of
from gateways.redis.limits import DATABASES
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from gateways.redis.string_calls import run_now
from gateways.redis.table import Command, Handlers
from node.broker.redis.strings import Operation
from plait.wire.mapping.redis_keys import key_of

SAMPLED_STRINGS = 1_000
"""A scan's order is that of a hash, so its first page is a fair sample."""


@dataclass
class _Sample:
    keys: int = 0
    ttls_ms: list[int] = field(default_factory=list)

    def add(self, ttl_ms: int | None) -> None:
        self.keys += 1
        if ttl_ms is not None:
            self.ttls_ms.append(ttl_ms)


async def keyspace(request: Request) -> dict[str, object]:
    """Describe the keys that the user may see. Among many strings, those that expire are estimated."""
    await request.broker.keys.refresh()
    streams = await _all_streams(request)
    cursor, names = await request.broker.keys.scan(0, SAMPLED_STRINGS)
    strings = await _sample_strings(request, names)
    string_counts = await _count_strings(request, cursor, names)
    fields: dict[str, object] = {}
    for database in range(DATABASES):
        sample = strings[database]
        strings_per_sample = string_counts[database] / max(1, sample.keys)
        keys = streams[database].keys + string_counts[database]
        expires = len(streams[database].ttls_ms) + round(len(sample.ttls_ms) * strings_per_sample)
        total_ttl_ms = sum(streams[database].ttls_ms) + sum(sample.ttls_ms) * strings_per_sample
        average_ms = round(total_ttl_ms / max(1, expires))
        if keys:
            fields[f"db{database}"] = f"keys={keys},expires={expires},avg_ttl={average_ms},subexpiry=0"
    return fields


async def _all_streams(request: Request) -> dict[int, _Sample]:
    streams: dict[int, _Sample] = defaultdict(_Sample)
    async for name, state in request.broker.topology.pacer().each(request.broker.keys.topics_from(0)):
        database, key = key_of(name)
        if key is not None and type_of(state) == "stream":
            streams[database].add(state.ttl_ms)
    return streams


async def _sample_strings(request: Request, names: list[str]) -> dict[int, _Sample]:
    strings: dict[int, _Sample] = defaultdict(_Sample)
    found = await run_now(request, Operation("stat", names))
    now_ms = request.session.env.clock.wall_ms()
    for name, value in zip(names, found.values, strict=True):
        if value is not None:
            database, _ = key_of(name)
            strings[database].add(None if value.deadline_ms is None else max(0, value.deadline_ms - now_ms))
    return strings


async def _count_strings(request: Request, cursor: int, first_page: list[str]) -> Counter[int]:
    keys = request.broker.keys
    if cursor and keys.is_unrestricted and not request.broker.names.name:  # the store keeps these counts
        return Counter({database: await keys.count(database) for database in range(DATABASES)})
    counts = Counter(key_of(name)[0] for name in first_page)
    while cursor:
        cursor, names = await keys.scan(cursor, SAMPLED_STRINGS)
        counts.update(key_of(name)[0] for name in names)
    return counts


async def memory_usage(request: Request) -> Reply:
    """Return the stored size of a key and its contents, on one replica."""
    _, _, key, *options = request.args
    if options and (len(options) != 2 or options[0].upper() != b"SAMPLES" or integer(options[1]) < 0):
        raise RedisError(SYNTAX)
    keys = Keys(request.session)
    await keys.refresh()
    if keys.peek(key) is None:
        [value] = (await run_now(request, Operation("stat", [keys.name(key)]))).values
        return None if value is None else len(key) + len(value)
    described = await keys.run(key, lambda stream: request.broker.admin.describe(stream.name).wait())
    return None if described is None else len(key) + described.partitions_detail[0].backlog_bytes


HANDLERS: Handlers = {"MEMORY USAGE": Command(memory_usage, -3)}
