"""Seeded histories of real worker processes. PLAIT_WORKER_HISTORIES sets their number."""

import os

import pytest

import plait.blocking
from tests.integration.brokers import NODES, Brokers
from tests.integration.worker.history.driver import Driver
from tests.integration.worker.history.oracle import Record, violations
from tests.integration.worker.history.plan import Deployment, Handler, Job, Plan
from tests.integration.worker.project import Project
from tests.sampling import sampled

SEEDS = range(int(os.environ.get("PLAIT_WORKER_HISTORIES", 20)))


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    brokers = Brokers(tmp_path_factory.mktemp("brokers"))
    try:
        brokers.begin(*NODES)
        for node in brokers.nodes.values():
            node.wait_ready()
        yield brokers
    finally:
        brokers.kill_all()


@pytest.mark.parametrize("seed", sampled(SEEDS, [0]))
def test_each_job_ends_once_with_the_right_attempts_and_slots(brokers, seed, tmp_path):
    plan, namespace = Plan(seed), f"seed-{seed}"
    with plait.blocking.connect(brokers.addresses, namespace=namespace) as client:
        project = Project(tmp_path, client, brokers.addresses, namespace)
        driver = Driver(plan, project, brokers)
        try:
            driver.run()
        finally:
            project.close()
            print(plan.handlers, plan.faults, driver.record.faults, project.log, sep="\n")
    assert not (found := list(violations(plan, driver.record))), "\n".join(found)


def call(job, number, step, start_s):
    common = {"job": job, "worker": 0}
    return [
        {**common, "event": "open", "time_s": start_s, "number": number},
        {**common, "event": "end", "time_s": start_s + 1, "began_s": start_s, "step": step},
        {**common, "event": "close", "time_s": start_s + 1, "stop_reason": None},
    ]


@pytest.mark.parametrize(
    ("calls", "dead_letters", "problem"),
    [
        ([(1, "raise", 0), (2, "return", 2)], [], None),
        ([(1, "raise", 0)], [], "neither done nor dead"),
        ([(1, "return", 0), (1, "return", 2)], [], "must not have had attempt 1"),
        ([(1, "postpone", 0), (2, "return", 2)], [], "must not have had attempt 2"),
        ([(1, "postpone", 0), (1, "return", 1.01)], [], "before its delay"),
        ([(1, "raise", 0)], ["OSError: 0"], "must not be dead"),
        ([(1, "reject", 0)], ["Reject: 0"] * 2, "dead more than once"),
        ([(1, "raise", 0), (2, "return", 0.5)], [], "exceeds the 1 slots"),
    ],
)
def test_oracle_finds_a_wrong_history(calls, dead_letters, problem):
    plan = Plan(0)
    plan.handlers = [Handler("h", "loop", False, 1, 2, False)]
    plan.jobs = [Job(0, "h", ["raise", "return"], 0)]
    events = [event for each in calls for event in call(0, *each)]
    deployment = Deployment(plan.handlers, {"h": 1}, "trio", True, 1)
    found = "\n".join(violations(plan, Record(events, [], [deployment], {}, [(0, each) for each in dead_letters])))
    assert problem in found if problem else not found
