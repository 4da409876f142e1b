"""One client opens a subscription, reads a record and closes it, again and again."""

import trio

import plait

SIZE = 5_000


def run(meter, size):
    address = meter.start().ready["native"]

    async def main():
        async with plait.connect(address) as client:
            topic = await client.topic("events")
            await topic.publish("event")
            with meter.phase("Open, read and close a subscription", size):
                for number in range(size):
                    with trio.fail_after(10):
                        async with topic.subscribe(f"g{number}", from_="beginning", group=True) as subscription:
                            assert (await anext(subscription)).value == b"event"
                            await subscription.commit()

    trio.run(main)
