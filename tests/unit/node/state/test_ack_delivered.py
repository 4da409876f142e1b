"""ACK_DELIVERED removes a delivered record whatever became of its lease, and no other record."""

from __future__ import annotations

from random import Random

import pytest

from node.delivery.attributes import RecordAttributes
from tests.partition_commands import Command
from tests.sampling import sampled
from tests.unit.node.state.transactions_helpers import Log

RECORDS = 20


@pytest.mark.parametrize("seed", sampled(range(10), range(3)))
def test_removes_exactly_the_delivered_records(seed: int) -> None:
    random, log = Random(seed), Log(is_queue=True)
    for _ in range(RECORDS):
        attributes = RecordAttributes(0, 0, priority=random.randrange(2), expires_at_ms=1 << 40)
        log.publish(1, attributes=(attributes,) if seed % 2 else ())
    leases: dict[int, int] = {}
    deleted: set[int] = set()
    for now_ms in range(1, 120):
        offset = random.randrange(RECORDS)
        item = [leases.get(offset, 0), offset, offset]
        match random.randrange(4):
            case 0:
                lease_id, runs = log.command(now_ms, Command.LEASE, "", f"pull.{now_ms}", 10, [[offset, offset]])
                if runs:
                    assert offset not in deleted
                    leases[offset] = lease_id
            case 1:
                log.command(now_ms, Command.DUE)
            case 2:
                log.command(now_ms, Command.RETURN, "", [item], random.choice((0, 20)))
            case 3:
                removes = offset in leases and offset not in deleted
                assert log.command(now_ms, Command.ACK_DELIVERED, "", [item]) == (removes, [])
                deleted.update([offset] if removes else [])
        assert log.state.backlog_records() == RECORDS - len(deleted)
    assert deleted
