"""The search for dead-letter queues pauses, so the catalogue can change during it."""

import pytest

from cluster.model.commands import CreateTopic
from cluster.model.definition_commands import Bind
from node.broker.overview import dead_letter_queues
from node.broker.overview.stuck import DEAD_LETTERS
from tests.sim.environment import sim_environment
from tests.unit.cluster.logged_catalogue import modern
from tests.unit.replication.storage.world import new_disk


@pytest.mark.parametrize("pause", range(1, 6))
async def test_a_queue_may_be_bound_at_any_pause(pause, monkeypatch, nursery):
    harness = modern()
    harness.value(CreateTopic("queue", "failed", {"dead_letter_exchange": "amq.fanout"}, 1))
    harness.value(CreateTopic("queue", "jobs", {"dead_letter": "failed"}, 1))
    pauses = 0

    async def binding_once(_, items):
        nonlocal pauses
        for item in items:
            pauses += 1
            if pauses == pause:
                harness.value(Bind("/", "amq.topic", "queue", "failed", "key", {}, 1))
            yield item

    monkeypatch.setattr(dead_letter_queues, "paced", binding_once)
    clock = sim_environment(nursery, 1, new_disk()).environment.clock
    assert await dead_letter_queues.DeadLetterQueues(harness.catalogue, clock).codes() == {"failed": DEAD_LETTERS}
