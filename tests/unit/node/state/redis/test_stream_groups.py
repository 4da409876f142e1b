"""The replicated state of stream consumer groups."""

from random import Random

import pytest

from node.state.commands.redis.stream_groups import Operation, Status
from node.state.machine import PartitionState
from node.state.redis import request_results
from replication.machine.interface import run_steps
from replication.machine.snapshot_rows import unpack_rows
from tests.partition_commands import Command
from tests.unit.node.memory_log import batch_entry, command_entry

ENTRIES = 600
NODE = 1 << 32


def pairs(ids):
    """The entry with ID n is at offset n - 1."""
    return [[each, each - 1] for each in ids]


class Replica:
    limits = ()

    def __init__(self):
        self.state, self.index = PartitionState(is_queue=False), 1
        self.state.apply(batch_entry(1, 0, *[b"x"] * ENTRIES))

    def apply(self, command, now_ms=0):
        self.index += 1
        return self.state.apply(command_entry(self.index, now_ms, command))[0]

    def run(self, request, operation, *arguments):
        return self.apply([Command.STREAM_GROUP, [NODE, request], operation, b"g", list(arguments), *self.limits])

    def read(self, request, after_id, count):
        new = pairs(range(after_id + 1, after_id + count + 1))
        return self.run(request, Operation.READ, b"a", count, False, None, after_id, new)


@pytest.fixture
def replica():
    replica = Replica()
    replica.run(1, Operation.CREATE, 0, None)
    return replica


def random_command(random, state, request):
    name, consumer = random.choice([b"g", b"h"]), random.choice([b"a", b"b", b""])
    cursor = getattr(state.stream_groups.groups.get(name), "last_id", 0)
    ids = [random.randint(max(1, cursor - 20), max(1, cursor)) for _ in range(3)]
    if random.random() < 0.05:
        return [Command.STREAM_DELETE, [[ids[0] - 1, ids[0]]]]
    new, flag = pairs(range(cursor + 1, min(cursor + 6, ENTRIES))), random.random() < 0.3
    forced = pairs(ids) if flag else []
    operation, *arguments = random.choice(
        [
            [Operation.CREATE, 0, None],
            [Operation.SET_ID, ids[0], None] if random.random() < 0.9 else [Operation.DESTROY],
            [Operation.DELETE_CONSUMER if flag else Operation.CREATE_CONSUMER, consumer],
            *[[Operation.READ, consumer, 4, flag, random.choice([None, 0, 30]), cursor, new]] * 4,
            [Operation.READ_HISTORY, consumer, 3, ids[0]],
            [Operation.ACK, ids],
            [Operation.CLAIM, ids, consumer, 10, random.choice([None, 50]), None, None, True, 0, forced],
            [Operation.AUTO_CLAIM, consumer, 20, ids[0], 2, flag],
            [Operation.NACK, ids, None, flag, forced],
        ]
    )
    level_9 = [[], True] if request > 150 else []
    return [Command.STREAM_GROUP, [NODE, request], operation, name, arguments, *level_9]


@pytest.mark.parametrize("seed", range(4))
def test_replica_restored_from_snapshots_matches_one_that_gets_each_command_twice(seed):
    random, steady, restarted = Random(seed), Replica(), Replica()
    for request in range(1, 400):
        command = random_command(random, steady.state, request)
        result = steady.apply(command, request * 5)
        assert restarted.apply(command, request * 5) == result
        if command[0] == Command.STREAM_GROUP:
            assert steady.apply(command, request * 5) == result
        if random.random() < 0.1:
            assert restarted.state.snapshot() == steady.state.snapshot()
            restarted.state.restore(restarted.state.snapshot())
    assert steady.state.stream_groups.groups


def test_snapshot_ignores_changes_made_while_it_is_written(replica):
    replica.read(2, 0, ENTRIES)
    expected, steps = replica.state.snapshot(), replica.state.frozen()
    next(steps)
    assert replica.run(3, Operation.ACK, [1, ENTRIES]) == [Status.OK, 2]
    assert run_steps(steps) == expected


def test_commands_below_level_9_keep_the_id_order_and_the_snapshot_format(replica):
    replica.read(2, 0, 2)
    replica.run(3, Operation.NACK, [2, 1], None, False, [])
    _, _, [[_, _, _, _, pending]] = run_steps(replica.state.stream_groups.snapshot())
    assert [list(row) for row in unpack_rows(pending)] == [[1, 0, None, 0, 1], [2, 1, None, 0, 1]]
    assert replica.run(4, Operation.READ, b"a", 1, False, 0, 2, []) == [Status.OK, [[1, 0, 1, 1]]]


def test_read_planned_for_another_cursor_delivers_nothing(replica):
    assert replica.read(2, 5, 1) == [Status.STALE, None]
    assert replica.read(2, 0, 1) == [Status.OK, [[1, 0, 0, 0]]]


@pytest.mark.parametrize(("limit", "value"), [("REQUESTS_MAX", 1), ("RESULTS_BYTES_MAX", 12)])
def test_retry_of_a_forgotten_request_is_not_applied(replica, monkeypatch, limit, value):
    monkeypatch.setattr(request_results, limit, value)
    replica.read(2, 0, 1)
    replica.read(3, 1, 1)
    replica.state.restore(replica.state.snapshot())
    assert replica.read(2, 2, 1) == [Status.FORGOTTEN, None]
    assert replica.state.stream_groups.groups[b"g"].last_id == 2


def test_full_pending_list_refuses_reads_until_an_ack(replica):
    replica.limits = [[1, 1, 2]]
    replica.read(2, 0, 2)
    assert replica.read(3, 2, 1) == [Status.TOO_MANY_PENDING, None]
    replica.run(4, Operation.ACK, [1])
    assert replica.read(5, 2, 1) == [Status.OK, [[3, 2, 0, 0]]]
