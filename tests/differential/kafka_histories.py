"""Seeded random sequences of the steps in kafka_program.py. A step is (method name, *arguments)."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from tests.differential.kafka_program import Send

Step = tuple
MINUTE_MS = 60_000
PLAIN = ("plain", "leader", "idempotent")
TRANSACTIONAL = ("txn-a", "txn-b")
STEPS = 40
LIMITS = {
    "max.message.bytes": ("20000", "100000"),
    "cleanup.policy": ("compact", "delete", "compact,delete", ""),
    "retention.bytes": ("1", "5000"),
    "message.timestamp.before.max.ms": (str(30 * MINUTE_MS),),
    "message.timestamp.after.max.ms": (str(30 * MINUTE_MS),),
}
"""With the default segments, none of these removes a record."""


def client_history(seed: int) -> Iterator[Step]:
    """Producers, transactions, consumers and administrators, in a log from which only DeleteRecords removes."""
    random = Random(seed)
    partitions, open_kinds = 0, []
    has_transactions, has_deleted, has_joined = random.random() < 0.75, False, False

    def percent() -> int:
        return random.choice((0, 100, 101, random.randrange(100), random.randrange(100)))

    def sends() -> list[Send]:
        if random.random() < 0.25:  # a single record that the topic may refuse
            size_bytes, at_ms = random.choice(
                ((50_000, 0), (300_000, 0), (9, -50 * MINUTE_MS), (9, 50 * MINUTE_MS))
            )
            keys = random.choice((0, 5))
            return [Send(random.randrange(partitions), 1, size_bytes, keys, at_ms, random.random() < 0.5)]
        return [
            Send(
                random.randrange(partitions),
                random.choice((1, 1, 5, 20, 20, 600)),
                random.choice((-1, 0, 10, 400)),
                5,
                random.randrange(-5_000, 5_000),
            )
            for _ in range(random.randint(1, 3))
        ]

    def end(kind: str) -> Step:
        open_kinds.remove(kind)
        return "end", kind, random.choice(("commit", "commit", "abort", "fence"))

    def limits(count: int) -> dict[str, str]:
        return {name: random.choice(LIMITS[name]) for name in random.sample(sorted(LIMITS), count)}

    for _ in range(STEPS):
        action, partition = random.randrange(100) if partitions else 0, random.randrange(partitions or 1)
        if action < 2:
            yield from map(end, list(open_kinds))
            yield "create", (partitions := random.randint(1, 3)), limits(random.randint(0, 3))
        elif action < 4:
            yield "grow", (partitions := partitions + random.randint(0, 1))
        elif action < 10:
            yield "configure", limits(1) if random.random() < 0.7 else dict.fromkeys(limits(2))
        elif action < (25 if has_transactions else 50):
            yield "produce", random.choice(PLAIN), sends()
        elif action < 50:
            if (kind := random.choice(TRANSACTIONAL)) not in open_kinds:
                open_kinds.append(kind)
                yield "begin", kind
            if random.random() < 0.2:
                yield "stage_offset", kind, partition, percent()
            else:
                yield "produce", kind, (chosen := sends())
                if len(chosen) == 1 and chosen[0].count == 1:  # after a refusal, the transaction can only end
                    yield end(kind)
        elif action < 58 and open_kinds:
            yield end(random.choice(open_kinds))
        elif action < 72:
            committed = random.random() < 0.6  # beyond an open transaction, such a read has no end to compare
            start = None if committed and open_kinds else random.choice((None, percent()))
            yield "read", partition, start, committed, random.choice((1, 10_000, 1_000_000))
        elif action < 82:
            at = random.choice(("earliest", "latest", "max_timestamp", random.randrange(-6_000, 6_000)))
            # Kafka's searches also find markers, whose timestamps come from its clock.
            # Known difference: its highest timestamp also counts deleted records and open transactions. Plait
            # answers with a record that the client can read.
            if at in ("earliest", "latest") or not (has_transactions or (has_deleted and at == "max_timestamp")):
                yield "lookup", partition, at, random.random() < 0.5
        # Plait only keeps more: it stops at an open transaction, and returns the offset that it reached.
        elif action < 87 and not open_kinds:
            has_deleted = True
            yield "delete_records", partition, percent()
        elif action < 91:
            yield "commit", partition, percent(), random.choice((0, 5, 5_000))
        elif action < 95 and not open_kinds:
            yield from (("lookup", number, "latest", True) for number in range(partitions))
            has_joined = True
            yield "consume", random.choice(("classic", "consumer"))
        elif action == 95:
            yield "delete_group", has_joined
            has_joined = False
        else:
            yield ("committed",)
    yield from map(end, list(open_kinds))
    yield ("committed",)
    for number in range(partitions):
        yield from (("read", number, None, committed, 1_000_000) for committed in (True, False))


def removal_history(seed: int) -> Iterator[Step]:
    """Retention and compaction. Timestamps run from the past, which has expired, into the future, which has not.

    With a dirty ratio, or tombstones that expire, what is left depends on when the cleaner ran. Such configs are
    set after the last write.
    """
    random = Random(seed)
    policy = random.choice(("delete", "compact", "compact", "compact,delete"))
    segments = random.choice(({}, *({"segment.ms": str(minutes * MINUTE_MS)} for minutes in (1, 5))))
    if random.random() < 0.6:
        segments |= {"internal.segment.bytes": random.choice(("20000", "60000"))}
    removal = {"cleanup.policy": policy}
    if policy != "compact":
        removal |= random.choice(
            ({"retention.ms": "1"}, {"retention.bytes": random.choice(("1", "30000", "90000"))})
        )
    if policy != "delete":
        removal |= random.choice(({}, {}, {"min.compaction.lag.ms": "1"}, {"max.compaction.lag.ms": "120000"}))
    # Kafka merges compacted segments, so its retention would depend on their order.
    is_late = policy == "compact,delete" or random.random() < 0.5
    if is_late and "max.compaction.lag.ms" in removal:
        segments |= {"segment.ms": "120000"}
    yield "create", 1, segments | ({} if is_late else removal | {"min.cleanable.dirty.ratio": "0.0"})
    at_ms, keys, kind = -25 * MINUTE_MS, random.choice((3, 30, 1_000)), None
    for _ in range(random.randint(3, 20)):
        at_ms += random.choice((0, 1_000, MINUTE_MS // 2, 3 * MINUTE_MS))
        if -MINUTE_MS < at_ms < 15 * MINUTE_MS:
            at_ms = 15 * MINUTE_MS
        if kind is None and random.random() < 0.2:
            yield "begin", (kind := random.choice(TRANSACTIONAL))
        send = Send(
            0, random.choice((1, 10, 60)), random.choice((-1, 10, 500, 500)), keys, min(at_ms, 55 * MINUTE_MS)
        )
        yield "produce", kind or random.choice(PLAIN), [send]
        if kind and random.random() < 0.6:
            yield "end", kind, random.choice(("commit", "abort"))
            kind = None
    if is_late:
        yield "configure", removal | random.choice(({}, {"delete.retention.ms": "0"}))
