"""Write the data of tests/integration/storage/test_lost_quorum.py. It also runs with a release's SDK."""

import sys
from itertools import islice

from plait.blocking import Client
from tests.compat.scenario import client_of, take

VALUES = [b"%d" % number for number in range(6)]


def populate(client: Client) -> None:
    jobs, events = client.queue("jobs", lease_ms=600_000), client.topic("events")
    jobs.publish_many(VALUES)
    events.publish_many(VALUES)
    assert take(jobs.consume(), 2) == VALUES[:2]
    with events.subscribe("audit", from_="beginning") as subscription:
        assert len(list(islice(subscription, 3))) == 3
        subscription.commit()
    with client.transaction("committed") as transaction:
        transaction.publish(events, b"committed")


if __name__ == "__main__":
    with client_of(sys.argv[1]) as connected:
        populate(connected)
