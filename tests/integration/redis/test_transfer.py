"""A stream keeps its IDs and groups through an export and import."""

import anyio

import plait
from tests.integration.storage.partition_transfer_helpers import copy


def describe(client, key):
    pending = [
        (each["message_id"], each["consumer"], each["times_delivered"])
        for each in client.xpending_range(key, "g", "-", "+", 10)
    ]
    return client.xrange(key), client.xrevrange(key), client.xinfo_stream(key), client.xinfo_groups(key), pending


def test_stream_keeps_ids_gaps_and_groups(broker, client, key):
    for number in range(1, 9):
        client.xadd(key, {"n": number}, id=f"{number}-7")
    client.xgroup_create(key, "g", "0")
    client.xreadgroup("g", "worker", {key: ">"}, count=4)
    client.xack(key, "g", "3-7")
    client.xtrim(key, minid="2-0", approximate=False)
    client.xdel(key, "5-7", "8-7")
    target = f"{key}-copy"

    async def transfer():
        async with plait.connect(broker.ready["native"]) as native:
            await native.topic(target)
            await copy(native, key, target)
            topic = await native.topic(target)
            with anyio.fail_after(60):
                await topic.create_subscription("none", from_="beginning", filter=plait.Filter({"a": "1"}))
                async with topic.subscribe("none", shared=True):
                    while any(each.get("backlog_records") for each in await topic.subscriptions()):  # noqa: ASYNC110
                        await anyio.sleep(0.02)
                return [each.offset async for each in topic.read(to_end=True)]

    assert anyio.run(transfer, backend="trio") == [1, 2, 3, 5, 6]
    assert describe(client, target) == describe(client, key)
    assert client.xadd(target, {"n": 9}, id="8-*") == b"8-8"
    ((_, entries),) = client.xreadgroup("g", "worker", {target: ">"})
    assert [each for each, _ in entries] == [b"6-7", b"7-7", b"8-8"]
