"""Every replica of the catalogue places new partitions itself, so all versions must choose the same nodes."""

from random import Random
from types import SimpleNamespace

from cluster.placement.placer import NodeLoad, pick
from cluster.placement.shards import Hosts


def pick_one_by_one(count, loads, existing):
    chosen = []

    def rank(load):
        in_rack = sum(each.rack == load.rack for each in existing + chosen if each.rack)
        return load.down, in_rack, load.replicas, load.preferred, load.node

    for _ in loads[:count]:
        chosen.append(min((each for each in loads if each not in chosen), key=rank))
    return chosen


def test_each_pick_is_the_best_remaining_node():
    random = Random(1)
    for _ in range(300):
        loads = [
            NodeLoad(
                node,
                random.choice(["", *"aabc"]),
                random.randrange(3),
                random.randrange(2),
                down=random.random() < 0.3,
            )
            for node in range(random.randrange(12))
        ]
        count, held = random.randrange(8), random.randrange(4)
        assert pick(count, loads[held:], loads[:held]) == pick_one_by_one(count, loads[held:], loads[:held])


def test_shards_for_a_whole_topic_are_those_for_each_partition():
    random = Random(1)
    for first_group in range(30):
        nodes = [
            SimpleNamespace(
                node_id=10 * host + shard, host_id=host, shard=shard, shards=shards, state="active", dead=False
            )
            for host, shards in enumerate(random.choices(range(1, 7), k=3))
            for shard in range(shards)
        ]
        hosts = Hosts(nodes, {each.node_id for each in nodes if random.random() < 0.6})
        partitions = range(random.randrange(5), random.randrange(5, 70))
        expected = [tuple(hosts.choose(first_group, each).values()) for each in partitions]
        assert list(hosts.choose_new(first_group, partitions)) == expected
