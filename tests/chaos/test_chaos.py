"""A three-node cluster under load keeps its guarantees through one fault of each common kind."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.chaos.production.procedures import PROCEDURES
from tests.chaos.suite import Chaos

KINDS = ("kill", "drop one way", "stop and go", "full disk", "clock step", "lossy wire", "read-only disk", "cut")


@pytest.mark.verify
async def test_mixed_faults_cause_no_loss_or_duplicates(tmp_path: Path) -> None:
    report = await Chaos(tmp_path, faults=len(KINDS), nodes=3, seed=1, kinds=KINDS, quiet=True).run()
    assert report.good, report.text()
    assert report.acknowledged > 0
    assert report.processed > 0
    assert report.amqp_confirmed > 0
    assert report.kafka_confirmed > 0
    assert report.sqs_confirmed > 0
    assert report.redis_confirmed > 0
    assert report.jobs_ended > 0
    assert report.faults + len(set(KINDS) & set(report.skipped)) == len(KINDS)


@pytest.mark.verify
async def test_faults_of_shards_cause_no_loss_or_duplicates(tmp_path: Path) -> None:
    kinds = ("kill shard", "vanish", "change shards", "stop shard")
    report = await Chaos(tmp_path, faults=len(kinds), nodes=3, seed=1, shards=2, kinds=kinds, quiet=True).run()
    assert report.good, report.text()
    assert report.acknowledged > 0
    assert report.faults == len(kinds)


@pytest.mark.verify
@pytest.mark.skipif(sys.platform != "linux", reason="the proxies find a TLS connection's node in /proc")
async def test_an_operators_procedures_cost_a_secured_cluster_no_message_and_no_client(tmp_path: Path) -> None:
    kinds = ["kill", *(kind.name for kind in PROCEDURES)]
    report = await Chaos(
        tmp_path, faults=len(kinds), nodes=3, seed=1, kinds=kinds, quiet=True, production=True
    ).run()
    assert report.good, report.text()
    assert report.faults == len(kinds)
