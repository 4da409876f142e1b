"""What test_consumer_groups.py shares with other tests."""

from tests.integration.amqp.broker import wait_until


def settle(consumers, counts):
    """Poll until the consumers have these numbers of partitions, and check that none is ever shared."""

    def assignments():
        for consumer in consumers:
            consumer.poll(0)
        found = [{(each.topic, each.partition) for each in consumer.assignment()} for consumer in consumers]
        assert len(set().union(*found)) == sum(map(len, found))
        return found if list(map(len, found)) == counts else None

    return wait_until(assignments)
