"""The work to create or delete a queue does not grow with the number of other queues."""

from __future__ import annotations

import sys
from collections import Counter

import trio

from node.node import Node
from tests.sim.disk import SimDisk
from tests.sim.environment import sim_environment
from tests.sim.run import run_sim

QUEUES = 200


async def count_lines(work):
    """Count how often each source line of the node and the catalogue runs during `work`."""
    counts = Counter()

    def trace(frame, event, argument):
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(("node.", "cluster.")):
            return None
        counts[module, frame.f_lineno] += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        await work().wait()
    finally:
        sys.settrace(before)
    return counts


def test_create_and_delete_do_not_visit_other_queues():
    async def scenario(random):
        async with trio.open_nursery() as nursery:
            node = await Node.open(sim_environment(nursery, 0, SimDisk(random)).environment)
            admin = node.broker.admin
            await admin.create("queue", "dead", {}).wait()
            for created in [admin.create("queue", f"q{n}", {"dead_letter": "dead"}) for n in range(QUEUES)]:
                await created.wait()
            await trio.sleep(30.25)  # virtual time, in which the new queues become idle
            for request in (lambda: admin.create("queue", "extra", {}), lambda: admin.delete("extra")):
                [(line, count)] = (await count_lines(request)).most_common(1)
                assert 0 < count < QUEUES, line
            await node.close()
            nursery.cancel_scope.cancel()

    run_sim(0, scenario)
