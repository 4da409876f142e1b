"""The quick check of scripts/test, in which a second Plait stands for the other broker."""

import redis

import plait.blocking
from tests.mirror.harness import Operator, running_plait
from tests.mirror.kafka_clients import Kafka


def test_copy_is_whole_for_every_reader_after_a_crash(tmp_path):
    with running_plait(tmp_path / "old", 1) as source, running_plait(tmp_path / "new", 1) as target:
        old = Kafka(source.address("kafka"))
        old.create("orders")
        old.transact("orders", True, False, True, False)
        old.trim("orders", 1)
        old.commit("billing", "orders", 7)
        redis.Redis.from_url(f"redis://{source.address('redis')}").xadd("events", {"a": "b"}, "5-5")
        for protocol, name in (("kafka", "orders"), ("redis", "events")):
            Operator(tmp_path, target, f"{protocol}://{source.address(protocol)}", name).mirror("from", "--once")
        target.nodes[0].kill()
        target.nodes[0].start()

        new = Kafka(target.address("kafka"))
        assert (new.read("orders"), new.committed("billing")) == (old.read("orders"), (7, ""))
        assert redis.Redis.from_url(f"redis://{target.address('redis')}").xrange("events") == [
            (b"5-5", {b"a": b"b"})
        ]
        with plait.blocking.connect(target.address("native")) as client:
            topic = client.topic("orders", create=False)
            topic.publish("own")
            assert [each.offset for each in topic.read(to_end=True)] == [1, 2, 6, 7, 8, 12]
