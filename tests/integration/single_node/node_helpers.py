"""What test_node.py shares with other tests."""

from __future__ import annotations

from plait.wire.batch import iterate


async def read_all(broker: object, name: str, offset: int = 0) -> list[bytes]:
    values: list[bytes] = []
    while True:
        fetched = await broker.reader.fetch(name, 0, offset, 1 << 20, 0).wait()  # type: ignore[attr-defined]
        for batch in fetched.batches:
            values += [bytes(record.value) for record in iterate(batch) if record.offset >= offset]
        if fetched.next_offset == fetched.end_offset:
            return values
        offset = fetched.next_offset
