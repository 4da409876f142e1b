"""In generated logs, each job is unfinished or has the right ending, and the log keeps just what they need."""

import pytest

from node.recovery import repair
from node.recovery.replay import ReplayedPartition
from node.state.jobs.rows import Kind
from node.state.machine import PartitionState
from tests.sampling import sampled
from tests.snapshots.cases import ENTRIES, sizes_for
from tests.snapshots.job_model import JobModel, check_consistent, offsets_of
from tests.snapshots.logs.jobs import JOB_SHARES, JobLog

QUICK_SEEDS = range(4)
SEEDS = sampled([QUICK_SEEDS, range(4, 60)], quick=[QUICK_SEEDS])
RECOVER_EVERY = 40


def with_jobs(seeds: range) -> list[int]:
    return [seed for seed in seeds if JOB_SHARES[seed % len(JOB_SHARES)]]


def follow(seed: int) -> JobModel:
    model = JobModel(PartitionState(is_queue=True))
    log = JobLog(model.state, seed)
    log.may_import = False
    for entry in log.entries(ENTRIES):
        try:
            model.apply(entry)
        except Exception as error:
            error.add_note(f"seed {seed}, entry {entry.index}: {log.label}")
            raise
    return model


@pytest.mark.parametrize("seeds", SEEDS, ids=str)
def test_each_job_is_unfinished_or_has_the_right_ending(seeds):
    reached = set()
    for seed in with_jobs(seeds):
        with sizes_for(seed):
            model = follow(seed)
        reached |= model.reached
        jobs = model.state.jobs
        for _ in range(2 * len(jobs.ledger.generations)):
            if jobs.ledger.generations:
                jobs.forget_oldest(model.state.log_time_ms)
        assert (offsets_of(jobs.kept), jobs.ledger.size_bytes) == (model.unfinished.keys(), 0)
    assert reached >= {"DONE", "CANCELLED", "unique key taken", "forgotten", "revived"}
    if seeds != QUICK_SEEDS:
        assert reached >= {kind.name for kind in Kind} - {"ATTEMPT_FAILED", "CONTINUED"}


@pytest.mark.parametrize("seeds", SEEDS, ids=str)
def test_a_restore_or_a_recovery_leaves_the_jobs_consistent(seeds):
    for seed in with_jobs(seeds):
        state = PartitionState(is_queue=True)
        log = JobLog(state, seed)
        for entry in log.entries(ENTRIES):
            state.apply(entry)
            if log.label.startswith("finish ("):
                check_consistent(state)
            elif entry.index % RECOVER_EVERY == 0 and not state.imported.is_active:
                check_consistent(recovered(state))


def recovered(original: PartitionState) -> PartitionState:
    state = PartitionState(is_queue=True)
    state.restore(original.snapshot())
    repair.end_transactions([ReplayedPartition(state)], [])
    repair.requeue_leases(state)
    return state
