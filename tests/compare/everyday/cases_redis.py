"""Redis's protocol, through redis-py."""

import itertools
import time

import redis
from harness import BODY, HOST, WAIT_S, Suite, expect, fresh_name, wait_until

suite = Suite()
FIELDS = {b"data": BODY}


def connect(broker):
    return redis.Redis(HOST, broker.port, protocol=2, socket_timeout=WAIT_S, max_connections=1_000)


def pipelined(client, count, command):
    pipeline = client.pipeline(transaction=False)
    for n in range(count):
        command(pipeline, n)
    return pipeline.execute()


def open_client(broker, stack):
    client = stack.enter_context(connect(broker))
    stack.callback(client.flushall)
    return client


def stream(broker, stack, length, pending=0):
    """Return a client, and the key of a stream with the IDs 1-1 to LENGTH-1 and the group "g"."""
    client, key = open_client(broker, stack), fresh_name()
    client.xgroup_create(key, "g", "0", mkstream=True)
    pipelined(client, length, lambda pipeline, n: pipeline.xadd(key, FIELDS, f"{n + 1}-1"))
    for _ in range(pending // 500):
        expect(len(client.xreadgroup("g", "crashed", {key: ">"}, 500)[0][1]), 500)
    return client, key


def raw_connections(client, stack, count):
    connections = [client.connection_pool.make_connection() for _ in range(count)]
    for connection in connections:
        stack.callback(connection.disconnect)
    return connections


@suite.case("Connect, PING and close")
def connection(broker, _, stack):
    def step():
        with connect(broker) as client:
            expect(client.ping(), True)

    return broker.repeat(step)


@suite.case("XADD MAXLEN {:,}, exact", 1_000)
def capped(broker, size, stack):
    client, key = stream(broker, stack, size)
    result = broker.repeat(lambda: client.xadd(key, FIELDS, maxlen=size, approximate=False))
    expect(client.xlen(key), size)
    return result


@suite.case("Pipeline of {:,} XADD MAXLEN ~, per message", 50, 2_000)
def length_pipeline(broker, size, stack):
    client, key = stream(broker, stack, 1_000)
    result = broker.repeat(
        lambda: pipelined(client, size, lambda each, n: each.xadd(key, FIELDS, maxlen=1_000)), size
    )
    expect(client.xlen(key) in range(1_000, 1_200), True)
    return result


@suite.case("Pipeline of {:,} XADD MINID ~, per message", 50, 2_000)
def age_pipeline(broker, size, stack):
    client, key = stream(broker, stack, 1_000)

    def add(pipeline, _):
        pipeline.xadd(key, FIELDS, minid=int(time.time() * 1000) - 100)

    result = broker.repeat(lambda: pipelined(client, size, add), size)
    expect(client.xrange(key, "-", "900"), [])
    return result


@suite.case("XADD and EXPIRE in MULTI, beside {} clients that wait for missing streams", 0, 200)
def add_and_expire(broker, size, stack):
    client, key = stream(broker, stack, 1)
    for reader in raw_connections(client, stack, size):
        reader.send_command("XREAD", "BLOCK", 0, "STREAMS", fresh_name(), "0")
    return broker.repeat(lambda: expect(client.pipeline().xadd(key, FIELDS).expire(key, 3600).execute()[1], True))


@suite.case("XADD to a new stream and DEL, beside {:,} streams", 10, 1_000)
def short_lived(broker, size, stack):
    pipelined(client := open_client(broker, stack), size, lambda pipeline, n: pipeline.xadd(fresh_name(), FIELDS))
    return broker.repeat(lambda: (client.xadd(key := fresh_name(), FIELDS), expect(client.delete(key), 1)))


@suite.case("XLEN")
def length(broker, _, stack):
    client, key = stream(broker, stack, 1_000)
    return broker.repeat(lambda: expect(client.xlen(key), 1_000))


@suite.case("XREVRANGE COUNT 10 of {:,} entries", 10_000)
def newest(broker, size, stack):
    client, key = stream(broker, stack, size)
    return broker.repeat(lambda: expect(client.xrevrange(key, count=10)[0][0], b"%d-1" % size))


@suite.case("XRANGE of one random ID among {:,}", 500, 50_000)
def lookup(broker, size, stack):
    client, key = stream(broker, stack, size)
    ids = (b"%d-1" % (n % size + 1) for n in itertools.count(0, 7_919))
    return broker.repeat(lambda: expect(client.xrange(key, wanted := next(ids), wanted), [(wanted, FIELDS)]))


@suite.case("XADD that wakes {} readers in XREAD BLOCK", 2, 200)
def many_readers(broker, size, stack):
    client, key = stream(broker, stack, 1)
    readers, last = raw_connections(client, stack, size), [b"1-1"]

    def step():
        for reader in readers:
            reader.send_command("XREAD", "BLOCK", 0, "STREAMS", key, last[0])
        last[0] = client.xadd(key, FIELDS)
        for reader in readers:
            expect(reader.read_response()[0][1][0][0], last[0])

    return broker.repeat(step)


@suite.case("XADD that wakes one XREAD BLOCK on {} streams", 2, 200)
def many_streams(broker, size, stack):
    client = open_client(broker, stack)
    positions = {key: client.xadd(key, FIELDS) for key in [fresh_name() for _ in range(size)]}
    (reader,), turns = raw_connections(client, stack, 1), itertools.cycle(list(positions))

    def step():
        reader.send_command("XREAD", "BLOCK", 0, "STREAMS", *positions, *positions.values())
        key = next(turns)
        positions[key] = client.xadd(key, FIELDS)
        expect(reader.read_response()[0][1][0][0], positions[key])

    return broker.repeat(step)


@suite.case("XADD that wakes one XREADGROUP BLOCK on {} streams", 2, 200)
def many_group_streams(broker, size, stack):
    client, keys = open_client(broker, stack), [fresh_name() for _ in range(size)]
    for key in keys:
        client.xgroup_create(key, "g", mkstream=True)
    (reader,), turns = raw_connections(client, stack, 1), itertools.cycle(keys)

    def step():
        reader.send_command("XREADGROUP", "GROUP", "g", "worker", "BLOCK", 0, "STREAMS", *keys, *[">"] * size)
        entry_id = client.xadd(next(turns), FIELDS)
        expect(reader.read_response()[0][1][0][0], entry_id)

    return broker.repeat(step)


@suite.case("XREADGROUP COUNT 100 and one XACK, per message")
def read_group(broker, _, stack):
    client, key = stream(broker, stack, 20_000)

    def step():
        ((_, entries),) = client.xreadgroup("g", "worker", {key: ">"}, 100)
        expect(client.xack(key, "g", *(entry_id for entry_id, _ in entries)), 100)

    return broker.repeat(step, 100, calls_max=200)


@suite.case("XREADGROUP that finds nothing")
def read_nothing(broker, _, stack):
    client, key = stream(broker, stack, 0)
    return broker.repeat(lambda: expect(client.xreadgroup("g", "worker", {key: ">"}, 10), []))


@suite.case("XPENDING summary, {:,} pending", 10_000)
def pending_summary(broker, size, stack):
    client, key = stream(broker, stack, size, pending=size)
    return broker.repeat(lambda: expect(client.xpending(key, "g")["pending"], size))


@suite.case("XPENDING IDLE that finds nothing, {:,} pending", 500, 50_000)
def pending_idle(broker, size, stack):
    client, key = stream(broker, stack, size, pending=size)
    return broker.repeat(lambda: expect(client.xpending_range(key, "g", "-", "+", 100, idle=3_600_000), []))


@suite.case("XAUTOCLAIM COUNT 100, {:,} pending", 500, 50_000)
def autoclaim(broker, size, stack):
    client, key = stream(broker, stack, size, pending=size)
    starts = itertools.cycle(range(1, size, 100))
    return broker.repeat(
        lambda: expect(len(client.xautoclaim(key, "g", "w", 0, f"{next(starts)}-1", 100)[1]), 100)
    )


@suite.case("XAUTOCLAIM that finds nothing, 1,000 pending")
def autoclaim_nothing(broker, _, stack):
    client, key = stream(broker, stack, 1_000, pending=1_000)
    return broker.repeat(lambda: expect(client.xautoclaim(key, "g", "worker", 3_600_000)[1], []))


@suite.case("XINFO STREAM and XINFO GROUPS, {:,} entries", 10_000)
def information(broker, size, stack):
    client, key = stream(broker, stack, size, pending=500)

    def step():
        expect((client.xinfo_stream(key)["length"], client.xinfo_groups(key)[0]["pending"]), (size, 500))

    return broker.repeat(step)


@suite.case("XTRIM of 10 from {:,} entries", 10_000)
def trim(broker, size, stack):
    client, key = stream(broker, stack, size)
    lengths = itertools.count(size - 10, -10)
    return broker.repeat(lambda: expect(client.xtrim(key, next(lengths), False), 10), calls_max=size // 10)


@suite.case("XDEL of a random one of {:,} entries", 2_000, 20_000)
def delete(broker, size, stack):
    client, key = stream(broker, stack, size)
    ids = (f"{n % size + 1}-1" for n in itertools.count(0, 7_919))
    return broker.repeat(lambda: expect(client.xdel(key, next(ids)), 1), calls_max=size)


@suite.case("PUBLISH to {} subscribers", 1, 100)
def publish(broker, size, stack):
    client, channel = open_client(broker, stack), fresh_name()
    subscribers = raw_connections(client, stack, size)
    for subscriber in subscribers:
        subscriber.send_command("SUBSCRIBE", channel)
        subscriber.read_response()
    wait_until(lambda: client.pubsub_numsub(channel)[0][1] == size)

    def step():
        expect(client.publish(channel, BODY), size)
        for subscriber in subscribers:
            expect(subscriber.read_response()[2], BODY)

    return broker.repeat(step)


@suite.case("SET")
def set_string(broker, _, stack):
    client = open_client(broker, stack)
    return broker.repeat(lambda: expect(client.set(fresh_name(), BODY, ex=3600), True))


@suite.case("GET of a random one of {:,} strings", 10_000)
def get_string(broker, size, stack):
    client = open_client(broker, stack)
    pipelined(client, size, lambda pipeline, n: pipeline.set(f"key:{n}", BODY))
    keys = (f"key:{n % size}" for n in itertools.count(0, 7_919))
    return broker.repeat(lambda: expect(client.get(next(keys)), BODY))


@suite.case("XADD of {} fields", 20)
def many_fields(broker, size, stack):
    client, key = stream(broker, stack, 1)
    fields = {f"field-{n}": n for n in range(size)}
    return broker.repeat(lambda: client.xadd(key, fields))


@suite.case("XADD of 64 KiB", held_out=True)
def large_entry(broker, _, stack):
    client, key = stream(broker, stack, 1)
    fields = {b"data": BODY * 655}
    return broker.repeat(lambda: client.xadd(key, fields))


@suite.case("XREAD COUNT 100 from {} streams", 1, 20)
def read_streams(broker, size, stack):
    client, keys = open_client(broker, stack), [fresh_name() for _ in range(size)]
    pipelined(client, 100, lambda pipeline, n: pipeline.xadd(keys[n % size], FIELDS))
    return broker.repeat(lambda: expect(len(client.xread(dict.fromkeys(keys, 0), 100)), size))


@suite.case("XCLAIM of one entry, {:,} pending", 5_000, held_out=True)
def claim(broker, size, stack):
    client, key = stream(broker, stack, size, pending=size)
    ids = (f"{n % size + 1}-1" for n in itertools.count(0, 7_919))
    return broker.repeat(lambda: expect(len(client.xclaim(key, "g", "worker", 0, [next(ids)])), 1))


@suite.case("XINFO CONSUMERS", held_out=True)
def consumers(broker, _, stack):
    client, key = stream(broker, stack, 500, pending=500)
    return broker.repeat(lambda: expect(client.xinfo_consumers(key, "g")[0]["pending"], 500))


@suite.case("XADD, XREADGROUP and XACK of one entry")
def one_entry(broker, _, stack):
    client, key = stream(broker, stack, 0)

    def step():
        entry_id = client.xadd(key, FIELDS)
        expect(client.xreadgroup("g", "worker", {key: ">"}, 1)[0][1], [(entry_id, FIELDS)])
        expect(client.xack(key, "g", entry_id), 1)

    return broker.repeat(step)


@suite.case("EXISTS and TYPE", held_out=True)
def exists(broker, _, stack):
    client, key = stream(broker, stack, 1)
    return broker.repeat(lambda: expect((client.exists(key), client.type(key)), (1, b"stream")))
