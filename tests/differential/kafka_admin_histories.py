"""Seeded histories of Kafka admin requests. A step is a method of `AdminProgram` with its arguments.

Names and values that only Plait accepts are left out, because no program that works on Kafka uses them. A config
that would remove records appears only in requests that must not apply it, because Kafka removes them on a timer.
"""

from __future__ import annotations

from random import Random

from gateways.kafka.configs import APPEND, DELETE, GROUP, SET, SUBTRACT, TOPIC

REQUESTS = 8
"""Random requests in a history, without the repeats."""
LONG_MAX = str(2**63 - 1)
LISTS = {
    "cleanup.policy": ("", "delete", "compact", "compact,delete", "delete,compact"),
    "leader.replication.throttled.replicas": ("", "0:1", "1:2,0:1", "0:1,", "*"),
}
UNTIDY_LISTS = {
    "cleanup.policy": (" ", " compact", "delete , compact", "delete,delete"),
    "leader.replication.throttled.replicas": (" ", "0:1, 1:2", " 1:2 ", "0:1,0:1"),
}
"""Not with APPEND or SUBTRACT. Known difference: Kafka's SUBTRACT misses a padded or repeated item.

Plait acts on the list as it reads back, so that subtracting `delete` always stops deletion.
"""
VALID = {
    TOPIC: LISTS
    | {
        "retention.ms": ("-1", "604800000", "+3600000", " 0086400000\t", LONG_MAX),
        "retention.bytes": ("-1", "-7", "1", "01048576", LONG_MAX),
        "delete.retention.ms": ("0", "-0", "86400000", LONG_MAX),
        "min.compaction.lag.ms": ("0", "\u0667", "3600000"),
        "max.compaction.lag.ms": ("86400000", LONG_MAX),
        "max.message.bytes": ("0", "100", "1048588", "+20971520", "2147483647"),
        "message.timestamp.type": ("CreateTime", "LogAppendTime", " LogAppendTime "),
        "message.timestamp.before.max.ms": ("1000", "86400000", LONG_MAX),
        "min.cleanable.dirty.ratio": ("0.50", ".1", "1", "1e-4", "0.3f"),
        "segment.bytes": ("1048576", "1073741824"),
        "segment.ms": ("86400000", "0604800000"),
        "compression.type": ("producer", "uncompressed "),
        "min.insync.replicas": ("1", "+2"),
        "unclean.leader.election.enable": ("TRUE", " false"),
    },
    GROUP: {
        "consumer.session.timeout.ms": ("45000", "+50000", " 060000 "),
        "consumer.heartbeat.interval.ms": ("5000", "00000000006000"),
        "share.auto.offset.reset": ("latest", " earliest", "by_duration:PT1H", "by_duration:p1dt0.5s"),
        "share.delivery.count.limit": ("5", "02", "\u0667"),
        "share.isolation.level": ("read_committed", "read_uncommitted "),
        "share.record.lock.duration.ms": ("30000", "+15000"),
        "share.renew.acknowledge.enable": ("true", "FALSE", " True"),
    },
}
INVALID = {
    TOPIC: (
        *(("flush.ms", value) for value in ("", "soon", "1.0", "1_000", "-1", str(2**63), None)),
        *(("cleanup.policy", value) for value in ("shred", "compact,", "[compact]")),
        ("Retention.ms", "1"),
        ("remote.storage.enable", "true"),
    ),
    GROUP: (
        *(("share.session.timeout.ms", value) for value in ("", "1", "50_000", "5e4", None)),
        ("share.auto.offset.reset", "by_duration:1h"),
        ("retention.ms", "1"),
    ),
}
DESTRUCTIVE = {TOPIC: {"retention.ms": "1", "retention.bytes": "0"}, GROUP: {}}
UNKNOWN = ("message.format.version", "streams.num.standby.replicas")
"""Configs that tools delete, and that a topic or a group does not have."""


class AdminHistory:
    def __init__(self, seed: int, name: str) -> None:
        self._random = random = Random(seed)
        topics = (f"{name}.a.b", f"__{name}", f".{name}", f"-{name}-0", name.upper(), f"{name}-".ljust(249, "x"))
        groups = (f"{name} a/b", f"{name}:\u00e9\u4e16", f" {name}", f"{name}.*", f"{name}%2F", name.upper())
        self.topics = [name, *random.sample(topics, 2)]
        """The clients use the first, which is never deleted."""
        self.groups = [name, random.choice(groups)]
        """The consumer is a member of the first."""
        self._untidy = UNTIDY_LISTS if self._chance(0.3) else {}
        self._illegal = ("", "..", f"{name} x", f"{name}/\u00e9", f"{name}-".ljust(250, "x"))

    def steps(self) -> list[tuple]:
        random, second = self._random, self.topics[1]
        weights = {
            self._create: 3,
            self._delete: 1,
            self._grow: 2,
            self._replace: 3,
            self._alter: 7,
            self._describe: 1,
            self._copy: 3,
            self._write: 1,
            self._delete_records: 2,
            self._commit: 2,
            self._delete_offsets: 1,
            self._delete_groups: 1,
        }
        steps = [
            # The consumer has joined, so the frequent heartbeats of KAFKA_SETTINGS would only cost CPU time.
            ("replace", [(GROUP, self.groups[0], [("consumer.heartbeat.interval.ms", "3000")])], False),
            ("create", [(second, 2, 1, list(self._valid(TOPIC).items()))], False),
            ("write", second, 0),
        ]
        for make in random.choices(list(weights), list(weights.values()), k=REQUESTS):
            steps += [make()] * random.choice((1, 1, 1, 2))
        return steps

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _some(self, names: list[str], illegal: tuple[str, ...], repeats: bool = True) -> list[str]:
        chosen = self._random.sample(names, self._random.choice((1, 1, 2)))
        if illegal and self._chance(0.1):
            chosen.insert(0, self._random.choice(illegal))
        return chosen + chosen[-1:] * (repeats and self._chance(0.07))

    def _resources(self) -> list[tuple[int, str]]:
        topics = [(TOPIC, name) for name in self._some(self.topics, self._illegal)]
        groups = [(GROUP, name) for name in self._some(self.groups, ("",))]
        return self._random.choice((topics, topics, groups, topics + groups))

    def _valid(self, kind: int) -> dict[str, str | None]:
        names = self._random.sample(list(VALID[kind]), self._random.randint(0, 4))
        names += ["cleanup.policy"] * (kind == TOPIC and self._chance(0.3))
        return {name: self._random.choice(self._untidy.get(name, VALID[kind][name])) for name in names}

    def _configs(self, kind: int, validate_only: bool) -> list[tuple[str, str | None]]:
        configs = self._valid(kind)
        if self._chance(0.2):
            configs |= DESTRUCTIVE[kind] | dict([self._random.choice(INVALID[kind])])
        elif validate_only:
            configs |= DESTRUCTIVE[kind]
        items = list(configs.items())
        return items + items[:1] * self._chance(0.04)

    def _operations(self, kind: int, validate_only: bool) -> list[tuple[str, str | None, int]]:
        random = self._random
        operations = [(name, value, SET) for name, value in self._configs(kind, validate_only)]
        others = dict.fromkeys(random.sample([*VALID[kind], *UNKNOWN], random.randint(0, 3)), (None, DELETE))
        if kind == TOPIC and not self._untidy and self._chance(0.7):
            name = random.choice(list(LISTS))
            others[name] = random.choice(LISTS[name][1:]), random.choice((APPEND, SUBTRACT))
        if self._chance(0.04):
            others["segment.ms" if kind == TOPIC else "share.delivery.count.limit"] = "5", APPEND
        named = {name for name, _, _ in operations}
        return operations + [(name, *rest) for name, rest in others.items() if name not in named]

    def _create(self) -> tuple:
        validate_only = self._chance(0.2)
        layouts = [(1, 1), (1, -1), (2, 1)] * 4 + [(0, 1), (-2, 1), (1, 0), (1, 2)]
        topics = [
            (name, *self._random.choice(layouts), self._configs(TOPIC, validate_only))
            for name in self._some(self.topics + self.topics[2:], self._illegal)
        ]
        return "create", topics, validate_only

    def _delete(self) -> tuple:
        return "delete", self._some(self.topics[1:], self._illegal)

    def _grow(self) -> tuple:
        counts = [(name, self._random.choice((0, 1, 2, 3, 3))) for name in self._some(self.topics, self._illegal)]
        return "grow", counts, self._chance(0.2)

    def _replace(self) -> tuple:
        dry = self._chance(0.2)
        resources = dict.fromkeys(self._resources())  # Kafka 4.3.1 never responds if one is named twice
        return "replace", [(kind, name, self._configs(kind, dry)) for kind, name in resources], dry

    def _alter(self) -> tuple:
        dry = self._chance(0.2)
        return "alter", [(kind, name, self._operations(kind, dry)) for kind, name in self._resources()], dry

    def _describe(self) -> tuple:
        keys = self._random.choice((None, [], ["retention.ms", "share.isolation.level", "unknown"]))
        return "describe", self._resources(), keys

    def _copy(self) -> tuple:
        kind, names = (GROUP, self.groups) if self._chance(0.25) else (TOPIC, self.topics)
        method = self._random.choice(("replace", "alter", "create")[: 3 if kind == TOPIC else 2])
        return "copy", kind, self._random.choice(names[:2]), self._random.choice(names), method, self._chance(0.4)

    def _write(self) -> tuple:
        return "write", self._random.choice(self.topics[1:]), self._random.randrange(3)

    def _partitions(self) -> list[tuple[str, int]]:
        names = self._some(self.topics, self._illegal, repeats=False)
        return [(name, self._random.choice((0, 0, 0, 1, 2, -1))) for name in names]

    def _delete_records(self) -> tuple:
        offsets = (-2, -1, 0, 1, 2, 3, 1_000)
        return "delete_records", [(*each, self._random.choice(offsets)) for each in self._partitions()]

    def _group(self) -> str:
        return self.groups[not self._chance(0.2)]

    def _commit(self) -> tuple:
        """Always includes one partition.

        Known difference: a group that never had a member ends with its offsets, as Plait stores nothing else.
        """
        offsets, texts = (-1, -5, 1, 2, 1_000, 2**63 - 1), (None, "", " \u00e9\0 ", "\u00e9" * 2_048, "x" * 4_097)
        rows = [(*each, self._random.choice(offsets), self._random.choice(texts)) for each in self._others()]
        return "commit", self._group(), [(self.topics[0], 0, self._random.randint(1, 9), ""), *rows]

    def _others(self) -> list[tuple[str, int]]:
        return [each for each in self._partitions() if each != (self.topics[0], 0)]

    def _delete_offsets(self) -> tuple:
        group = self._group()
        return "delete_offsets", group, self._partitions() if group == self.groups[0] else self._others()

    def _delete_groups(self) -> tuple:
        return "delete_groups", self._some(self.groups, ())
