"""A bounded read ends even when retention removes the records that it was going to return."""

from __future__ import annotations

import anyio


async def test_read_ends_when_retention_removed_all_remaining_records(plait_broker, caplog):
    async with plait_broker.connect() as client:
        topic = await client.topic("events", retention_ms=1)
        await topic.publish(b"old")
        with anyio.fail_after(30):
            while (await topic.describe()).details["partitions_detail"][0]["start"] == 0:  # noqa: ASYNC110
                await anyio.sleep(0.02)
            async with topic.read(from_=0, to_end=True) as reader:
                assert [message async for message in reader] == []
        assert reader.skipped_records == 1
        assert "Offsets 0 to 0 of partition 0 of events were removed" in caplog.text
