"""In-process test clusters keep their leaders on a busy machine."""

from __future__ import annotations

import time
from pathlib import Path

import trio

from cluster.catalogue.machine import METADATA_GROUP
from replication.raft.settings import RaftSettings
from tests.integration.clusters import running_cluster


async def test_stalled_event_loop_causes_no_election_and_no_timeout(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        group = leader.groups.opened[METADATA_GROUP]
        term = group.term
        stall_s = 2 * RaftSettings().election_ms / 1_000
        with trio.fail_after(stall_s / 2):
            time.sleep(stall_s)  # noqa: ASYNC251 - the stall under test
            await trio.sleep(0.01)
        await leader.broker.admin.create("topic", "events", {}).wait()
        assert (group.ready, group.term) == (True, term)
