"""Two transactions that take turns writing batches of one record to a partition, and then end."""

from plait.blocking import connect
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.transactions.interleaving import Writers
from tests.integration.kafka.transactions.transactions_helpers import read

SIZE = 500_000
SDK_SHARE = 5
"""The SDK sends only full batches early, so it gets its ranges from messages with differing delivery options."""


def run(meter, size):
    broker = meter.start()
    with broker.native() as client:
        client.topic("events")
        client.queue("jobs")
    for name, kind in (("events", "topic"), ("jobs", "queue")):
        writers = Writers(broker, name)
        with meter.phase(f"Interleaved transactional batch on a {kind}", size):
            writers.take_turns(broker, size // 2)
        meter.restart(f"Restart with open transactions on a {kind}", size)
        for number, committed in enumerate((True, False)):
            with meter.phase(f"Its {'commit' if committed else 'abort'}, on a {kind}", size // 2):
                writers.end(number, committed)
    assert read(broker, "events") == [b"0:%d" % number for number in range(size // 2)]
    with connect(broker.ready["native"]) as client:
        with meter.phase("Consuming the committed batches", size // 2), client.queue("jobs").consume() as consumer:
            for number, message in zip(range(size // 2), consumer, strict=False):
                assert message.value == b"0:%d" % number
                message.ack_soon()
        assert client.queue("jobs").backlog().records == 0
        count, delayed = size // SDK_SHARE, client.queue("delayed")
        with meter.phase("SDK transaction, per message with its own delay", count):
            with client.transaction("sdk", timeout_s=3_600) as transaction:
                for number in range(count):
                    transaction.publish(delayed, b"x", delay_s=3_600 + number)
            wait_until(lambda: not client.transactions())
        assert delayed.backlog().records == count
