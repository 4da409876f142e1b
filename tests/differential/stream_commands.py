"""Generates random Redis commands on a few keys, groups and IDs, so that they often meet.

IDs are explicit, and idle times are either zero or far longer than a test, so replies do not depend on a clock.
That also leaves out IDMP, which needs a generated ID.
"""

from __future__ import annotations

from random import Random

IDLE_MS = 1_000_000
TOP = 2**64 - 1
ODD_ARGUMENTS = ("", "x", "-1", "0", "$", "+", "-", ">", "(0-0", "1-2-3", f"{TOP}-{TOP}", f"{TOP + 1}", "COUNT")
WEIGHTS = {
    "xadd": 24,
    "xreadgroup": 14,
    "xgroup": 7,
    "xinfo": 8,
    "xpending": 6,
    "xrange": 4,
    "xclaim": 4,
    "xack": 3,
    "xdel": 3,
    "xautoclaim": 3,
    "xread": 3,
    "xtrim": 2,
    "xdelex": 2,
    "xackdel": 2,
    "xnack": 2,
    "xlen": 2,
    "xsetid": 1,
    "keyspace": 2,
}

Command = tuple[str, ...]


def history(seed: int, length: int = 80) -> list[Command]:
    commands = _Commands(seed)
    start = [("XGROUP", "CREATE", "a", "g", "0", "MKSTREAM")] if seed % 4 else []
    end = [("XINFO", "STREAM", key, "FULL", "COUNT", "0") for key in "ab"]
    return [*start, *(commands.next() for _ in range(length)), *end]


class _Commands:
    """Each method named in WEIGHTS returns a command, with spaces between its arguments."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.ms = 1

    def next(self) -> Command:
        [name] = self.random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        words = getattr(self, name)().split()
        # An odd argument must not become a time or a generated ID, or the reply would depend on the clock.
        if self.random.random() < 0.05 and name != "keyspace" and not {"IDLE", "CLAIM"} & set(words):
            at = self.random.randrange(1, len(words))
            words[at : at + 1] = self.one([], [self.one(*ODD_ARGUMENTS)])
        return tuple(words)

    def one(self, *choices):
        return self.random.choice(choices)

    def maybe(self, words: str, chance: float = 0.25) -> str:
        return words if self.random.random() < chance else ""

    def key(self) -> str:
        return self.one(*"aaaaab")

    def group(self) -> str:
        return self.one(*"ggggh")

    def consumer(self) -> str:
        return self.one("ann", "bob", "cy")

    def id(self) -> str:
        return f"{self.random.randint(0, self.ms + 1)}{self.one('', '-0', '-0', '-1')}"

    def ids(self) -> str:
        return " ".join(self.id() for _ in range(self.random.randint(1, 4)))

    def counted_ids(self) -> str:
        ids = self.ids()
        return f"IDS {len(ids.split())} {ids}"

    def bound(self, end: str) -> str:
        return self.one(end, end, self.id(), f"({self.id()}")

    def count(self) -> str:
        return self.maybe(f"COUNT {self.one(0, 1, 1, 2, 3, 10)}", 0.6)

    def idle(self) -> int:
        return self.one(0, 0, IDLE_MS)

    def references(self) -> str:
        return self.one("", "", "KEEPREF", "DELREF", "ACKED")

    def trim(self) -> str:
        """Only exact trims, because what Redis keeps after `~` varies with its settings for memory blocks."""
        exact = self.maybe("=")
        return self.one(f"MAXLEN {exact} {self.random.randint(0, 8)}", f"MINID {exact} {self.id()}")

    def xadd(self) -> str:
        self.ms += self.one(0, 1, 1)
        options = f"{self.maybe('NOMKSTREAM', 0.1)} {self.maybe(f'{self.references()} {self.trim()}', 0.1)}"
        new_id = self.one(f"{self.ms}-*", f"{self.ms}-*", f"{self.ms}-1", self.ms)
        fields = self.one("f v", "data x", "body x k v", "k 1 k 2", "z é a 2 data 3")
        return f"XADD {self.key()} {options} {new_id} {fields}"

    def xrange(self) -> str:
        first, last = self.bound("-"), self.bound("+")
        return (
            self.one(f"XRANGE {self.key()} {first} {last} ", f"XREVRANGE {self.key()} {last} {first} ")
            + self.count()
        )

    def xread(self) -> str:
        keys = self.one("a", "b", "a b").split()
        ids = [self.one("0", "$", "+", self.id(), self.id()) for _ in keys]
        return f"XREAD {self.count()} {self.maybe('BLOCK 1')} STREAMS {' '.join(keys + ids)}"

    def xlen(self) -> str:
        return f"XLEN {self.key()}"

    def xdel(self) -> str:
        return f"XDEL {self.key()} {self.ids()}"

    def xdelex(self) -> str:
        return f"XDELEX {self.key()} {self.references()} {self.counted_ids()}"

    def xtrim(self) -> str:
        return f"XTRIM {self.key()} {self.trim()} {self.references()}"

    def xsetid(self) -> str:
        added = self.maybe(f"ENTRIESADDED {self.one(0, 100)}")
        deleted = self.maybe(f"MAXDELETEDID {self.id()}")
        return f"XSETID {self.key()} {self.one(self.id(), self.ms + 1)} {added} {deleted}"

    def xgroup(self) -> str:
        group = f"{self.key()} {self.group()}"
        position = f"{self.one('0', '$', self.id())} {self.maybe(f'ENTRIESREAD {self.one(-1, 0, 3)}', 0.15)}"
        return "XGROUP " + self.one(
            *[f"CREATE {group} {position} {self.maybe('MKSTREAM', 0.5)}"] * 6,
            *[f"SETID {group} {position}"] * 2,
            f"CREATECONSUMER {group} {self.consumer()}",
            f"DELCONSUMER {group} {self.consumer()}",
            f"DESTROY {group}",
        )

    def xreadgroup(self) -> str:
        keys = self.one("a", "a", "a", "a", "b", "a b").split()
        ids = [self.one(">", ">", ">", ">", "0", self.id()) for _ in keys]
        options = f"{self.count()} {self.maybe('BLOCK 1', 0.1)} {self.maybe('NOACK', 0.1)}"
        options += self.maybe(f" CLAIM {self.idle()}", 0.3)
        return f"XREADGROUP GROUP {self.group()} {self.consumer()} {options} STREAMS {' '.join(keys + ids)}"

    def xack(self) -> str:
        return f"XACK {self.key()} {self.group()} {self.ids()}"

    def xackdel(self) -> str:
        return f"XACKDEL {self.key()} {self.group()} {self.references()} {self.counted_ids()}"

    def xnack(self) -> str:
        mode, options = self.one("SILENT", "FAIL", "FATAL"), f"{self.maybe('RETRYCOUNT 5')} {self.maybe('FORCE')}"
        return f"XNACK {self.key()} {self.group()} {mode} {self.counted_ids()} {options}"

    def xpending(self) -> str:
        rows = f"{self.maybe(f'IDLE {self.idle()}')} {self.bound('-')} {self.bound('+')} {self.one(0, 2, 99, 99)}"
        return f"XPENDING {self.key()} {self.group()} " + self.maybe(f"{rows} {self.maybe(self.consumer())}", 0.7)

    def xclaim(self) -> str:
        options = (f"IDLE {2 * IDLE_MS}", "RETRYCOUNT 7", "FORCE", "JUSTID", f"LASTID {self.id()}")
        claim = f"{self.key()} {self.group()} {self.consumer()} {self.idle()} {self.ids()}"
        return f"XCLAIM {claim} {' '.join(map(self.maybe, options))}"

    def xautoclaim(self) -> str:
        claim = f"{self.key()} {self.group()} {self.consumer()} {self.idle()} {self.bound('-')}"
        return f"XAUTOCLAIM {claim} {self.count()} {self.maybe('JUSTID')}"

    def xinfo(self) -> str:
        key = self.key()
        topics = (f"STREAM {key}", f"STREAM {key} FULL {self.count()}", f"CONSUMERS {key} {self.group()}")
        return "XINFO " + self.one(*topics, f"GROUPS {key}", f"GROUPS {key}")

    def keyspace(self) -> str:
        return self.one(
            "DEL b", f"DEL {self.key()}", "EXISTS a b a", "TYPE b", "DBSIZE", "SET b v NX", "GET b", "TTL a"
        )
