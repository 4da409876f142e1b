"""A pipeline or MULTI of 20 writes, or of 20 common pairs, takes at most 4 rounds of one round trip and one sync.

Before each, the stream `jobs` has 40 entries, and the group `g` has the first 20 pending. In a command, `{n}`
counts from 1 to 20, and `{pending}`, `{unread}` and `{new}` are the n-th such ID.
"""

from gateways.redis.handlers import HANDLERS
from gateways.redis.scripts import SCRIPTS
from tests.integration.zones.cluster import in_zones
from tests.rounds.timing import Meter

COUNT = 20
LONG_COMMANDS = 5
LONG_IDS = 250
RELEASE_LOCK = next(iter(SCRIPTS)).decode()
LATER_S = 4_000_000_000

ADD = "XADD results * n {n}"
READ = "XREADGROUP GROUP g c COUNT 1 STREAMS jobs >"
ACK = "XACK jobs g {pending}"
ACK_AND_DELETE = "XACKDEL jobs g IDS 1 {pending}"
WRITES = {
    "XADD": [
        "XADD jobs {new} n {n}",
        "XADD jobs MAXLEN 40 {new} n {n}",
        "XADD jobs MINID {pending} {new} n {n}",
        "XADD jobs DELREF MAXLEN 40 {new} n {n}",
        "XADD jobs IDMP producer {new} * n {n}",
    ],
    "XACK": [ACK],
    "XACKDEL": [ACK_AND_DELETE, "XACKDEL jobs g ACKED IDS 1 {pending}"],
    "XAUTOCLAIM": ["XAUTOCLAIM jobs g other 0 {pending} COUNT 1"],
    "XCFGSET": ["XCFGSET jobs IDMP-DURATION {n}"],
    "XCLAIM": ["XCLAIM jobs g other 0 {pending}"],
    "XDEL": ["XDEL jobs {unread}"],
    "XDELEX": ["XDELEX jobs DELREF IDS 1 {pending}"],
    "XGROUP CREATE": ["XGROUP CREATE jobs {new} $"],
    "XGROUP CREATECONSUMER": ["XGROUP CREATECONSUMER jobs g {n}"],
    "XGROUP DELCONSUMER": ["XGROUP DELCONSUMER jobs g {n}"],
    "XGROUP DESTROY": ["XGROUP DESTROY jobs {n}"],
    "XGROUP SETID": ["XGROUP SETID jobs g {unread}"],
    "XNACK": ["XNACK jobs g FAIL IDS 1 {pending}"],
    "XREADGROUP": [READ, "XREADGROUP GROUP g c COUNT 1 STREAMS jobs {pending}"],
    "XSETID": ["XSETID jobs {new}"],
    "XTRIM": ["XTRIM jobs MINID {unread}", "XTRIM jobs MINID {pending} DELREF"],
    "EXPIRE": ["EXPIRE key{n} 100", "EXPIRE results 100{n}"],
    "PEXPIRE": ["PEXPIRE key{n} 100000"],
    "EXPIREAT": [f"EXPIREAT key{{n}} {LATER_S}"],
    "PEXPIREAT": [f"PEXPIREAT key{{n}} {LATER_S}000"],
    "EVALSHA": [f"EVALSHA {RELEASE_LOCK} 1 key{{n}} 1"],
    "GETEX": ["GETEX key{n} EX 100"],
    **{name: [f"{name} key{{n}}"] for name in ("DEL", "UNLINK", "GETDEL", "INCR", "DECR", "PERSIST")},
    **{name: [f"{name} key{{n}} 2"] for name in ("SET", "MSET", "INCRBY", "DECRBY", "INCRBYFLOAT")},
    **{name: [f"{name} {{new}} 2"] for name in ("SETNX", "MSETNX")},
    **{name: [f"{name} key{{n}} 100000 2"] for name in ("SETEX", "PSETEX")},
    **{name: [f"{name} channel {{n}}"] for name in ("PUBLISH", "SPUBLISH")},
}
PAIRS = [
    (ACK, READ),
    (ACK_AND_DELETE, READ),
    (ACK, "XDEL jobs {pending}"),
    (ADD, ACK),
    (ADD, ACK_AND_DELETE),
    (ADD, "PUBLISH channel {n}"),
    (ADD, "EXPIRE results 1000"),
    ("SET key{n} 2", ACK),
    ("INCR key{n}", "EXPIRE key{n} 100"),
    ("XADD jobs {new} n {n}", "XTRIM jobs MAXLEN 40"),
    ("XADD jobs {new} n {n}", "XDEL jobs {unread}"),
    ("XADD jobs {new} n {n}", ACK_AND_DELETE),
]
UNMEASURED_WRITES = {
    "EVAL",  # runs like EVALSHA
    "FLUSHALL",  # a repeat has nothing to write
    "FLUSHDB",
}
NOT_WRITES = {
    *("ACL", "AUTH", "CLIENT", "COMMAND", "CONFIG", "ECHO", "FUNCTION", "HELLO", "INFO", "MEMORY", "PING", "QUIT"),
    *("RESET", "ROLE", "SCRIPT", "SELECT", "SENTINEL", "TIME", "WAIT", "WAITAOF"),
    *("MULTI", "EXEC", "DISCARD", "WATCH"),
    *("PUBSUB", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"),
    *("DBSIZE", "EXISTS", "KEYS", "SCAN", "TYPE", "TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"),
    *("GET", "MGET", "STRLEN", "XINFO", "XLEN", "XPENDING", "XRANGE", "XREAD", "XREVRANGE"),
}


def test_every_write_command_has_a_pipeline():
    writes = {name for name in HANDLERS if name.split()[0] not in NOT_WRITES}
    assert writes == WRITES.keys() | UNMEASURED_WRITES


@in_zones(round_trip_s=0, sync_s=0)
async def test_pipelines_share_their_rounds(zones):
    redis = await _connect_to_leader(zones)
    workloads = [(command,) for commands in WRITES.values() for command in commands] + PAIRS
    meter = Meter(zones)
    for templates in workloads:
        for is_multi in (False, True):
            base = await _prepare(redis)
            commands = [_fill(template, base, n) for n in range(1, COUNT + 1) for template in templates]
            with meter.counting("MULTI of " * is_multi + " and ".join(templates)):
                await redis.pipeline([["MULTI"], *commands, ["EXEC"]] if is_multi else commands)
    meter.check()


@in_zones(round_trip_s=0, sync_s=0)
async def test_a_workers_ack_and_next_read_take_one_round(zones):
    redis = await _connect_to_leader(zones)
    base = await _prepare(redis)
    commands = [_fill(ACK, base, 1), _fill("XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS jobs >", base, 1)]
    meter = Meter(zones)
    with meter.counting("both"):
        await redis.pipeline(commands)
    assert meter.rounds["both"] == 1


@in_zones(round_trip_s=0, sync_s=0)
async def test_long_acks_and_deletes_share_their_rounds(zones):
    redis = await _connect_to_leader(zones)
    ids = await redis.pipeline([["XADD", "jobs", "*", "n", n] for n in range(LONG_COMMANDS * LONG_IDS)])
    await redis.call("XGROUP", "CREATE", "jobs", "g", 0)
    await redis.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "jobs", ">")
    commands = []
    for start in range(0, len(ids), LONG_IDS):
        part = ids[start : start + LONG_IDS]
        commands += [["XACK", "jobs", "g", *part], ["XDEL", "jobs", *part]]
    meter = Meter(zones)
    with meter.counting("acks and deletes"):
        assert await redis.pipeline(commands) == [LONG_IDS] * len(commands)
    meter.check()


@in_zones(round_trip_s=0, sync_s=0)
async def test_merged_deletes_keep_their_own_outcomes(zones):
    redis = await _connect_to_leader(zones)
    base = await _prepare(redis)
    first, second, third = (f"{base + n}-0" for n in (1, 2, 3))
    unread = f"{base + COUNT + 1}-0"
    commands = [
        ["XACKDEL", "jobs", "g", "IDS", 2, first, unread],
        ["XACKDEL", "jobs", "g", "IDS", 2, first, second],
        ["XACKDEL", "jobs", "missing", "IDS", 1, third],
        ["XDELEX", "jobs", "ACKED", "IDS", 1, third],
        ["XDELEX", "jobs", "IDS", 1, third],
        ["XDELEX", "jobs", "IDS", 2, third, unread],
    ]
    assert await redis.pipeline(commands) == [[1, -1], [-1, 1], [-1], [2], [1], [-1, 1]]


async def _connect_to_leader(zones):
    redis = await zones.redis(1)
    for stream in ("jobs", "results"):
        await redis.call("XADD", stream, "*", "n", 0)
    await redis.call("SET", "key", 1)
    await zones.settle()
    return await zones.redis(zones.leader("jobs"))


async def _prepare(redis):
    """Return the time in the ID before the first entry."""
    last_id = await redis.call("XADD", "jobs", "MAXLEN", 0, "*", "n", 0)
    base = int(last_id.split(b"-")[0])
    await redis.pipeline(
        [
            ["XGROUP", "DESTROY", "jobs", "g"],
            ["XGROUP", "CREATE", "jobs", "g", 0],
            *(["XADD", "jobs", f"{base + n}-0", "n", n] for n in range(1, 2 * COUNT + 1)),
            ["XREADGROUP", "GROUP", "g", "c", "COUNT", COUNT, "STREAMS", "jobs", ">"],
            ["MSET", *(word for n in range(1, COUNT + 1) for word in (f"key{n}", 1))],
        ]
    )
    return base


def _fill(template, base, n):
    pending, unread, new = (f"{base + skipped + n}-0" for skipped in (0, COUNT, 2 * COUNT))
    return template.format(n=n, pending=pending, unread=unread, new=new).split()
