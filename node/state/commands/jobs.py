"""Command handlers for jobs (node/state/jobs/), and those that cancel or hasten any one message of a queue.

Rule: a job's result becomes visible only through `settle_jobs`, which also acknowledges the job.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Sequence

from cluster.model.features import LEVEL_11
from cluster.model.level_rules import PLAIN
from node.delivery import one_record
from node.delivery.subscription import LeaseItem, Settled
from node.state.commands.declaration import ENTRY_RANGES_MAX, command
from node.state.commands.interface import State
from node.state.jobs.endings import collect_endings
from node.state.jobs.ledger import Fact
from node.state.jobs.rows import Kind
from node.state.subscriptions import QUEUE_SUBSCRIPTION
from node.structures.ranges import Range, normalize


@command(400, since=LEVEL_11, arguments={"outcomes": PLAIN}, settles=True)
def settle_jobs(
    state: State,
    _: int,
    log_time_ms: int,
    subscription: str,
    items: Sequence[LeaseItem],
    action: str,
    delay_ms: int,
    error: str,
    outcomes: Sequence[Sequence[int]],
    /,
) -> Settled:
    """Ack, return or reject leased jobs, and link each to the record that has its outcome.

    Each of `outcomes` is (lease id, first offset, last offset, the offset of the first one's outcome).
    """
    shared = state.shared[subscription]
    pointers: dict[int, int] = {}
    for lease_id, first, last, pointer in outcomes:  # an attempt that has lost its lease may be among them
        for low, high, _record in shared.window.leased_runs(lease_id, first, last, lost=[]):
            pointers.update((offset, pointer + offset - first) for offset in range(low, high + 1))
    if action == "ack":
        settled = shared.ack(log_time_ms, items)
        collect_endings(state.jobs, shared, log_time_ms, pointers=pointers)
        return settled
    if (jobs := state.jobs) is not None:
        for lease_id, first, last in items:
            for low, high, record in shared.window.leased_runs(lease_id, first, last, lost=[]):
                for offset in range(low, high + 1):
                    failure = Fact(Kind.ATTEMPT_FAILED, pointers[offset], record.attempts, log_time_ms)
                    jobs.ledger.add_note(offset, failure)
    if action == "return":
        return shared.return_(log_time_ms, items, delay_ms)
    settled = shared.reject(log_time_ms, items)
    state.collect_dead_letters(subscription, log_time_ms, error)
    return settled


@command(401, since=LEVEL_11, settles=True)
def report_progress(
    state: State, _: int, log_time_ms: int, subscription: str, items: Sequence[LeaseItem], report: str, /
) -> Settled:
    """Store the progress of one running job. Only the first offset of each item counts."""
    shared = state.shared.get(subscription)
    if shared is None or state.jobs is None:
        return Settled(0, [])
    lost: list[Range] = []
    for lease_id, offset, _last in items:
        if shared.window.leased_runs(lease_id, offset, offset, lost):
            state.jobs.report_progress(shared.window, offset, lease_id, report)
    return Settled(len(items) - len(lost), normalize(lost))


@command(402, since=LEVEL_11)
def cancel(state: State, _: int, log_time_ms: int, offset: int, /) -> bool:
    """Discard a waiting message, or keep a leased one from being requeued. Return whether it was discarded."""
    return offset < state.next_offset and one_record.cancel(state.shared[QUEUE_SUBSCRIPTION], offset)


@command(403, since=LEVEL_11)
def hasten(state: State, _: int, log_time_ms: int, offset: int, /) -> None:
    """End a message's delay, unless it waits for other jobs."""
    if state.jobs is None or offset not in state.jobs.held:
        one_record.hasten(state.shared[QUEUE_SUBSCRIPTION], offset)


@command(404, since=LEVEL_11)
def release_held(state: State, _: int, log_time_ms: int, offset: int, /) -> None:
    """Make a job deliverable, now that those which it waited for have ended. A repeat changes nothing."""
    if state.jobs is not None and state.jobs.held.pop(offset, None) is not None:
        one_record.hasten(state.shared[QUEUE_SUBSCRIPTION], offset)


@command(405, since=LEVEL_11, cost=ENTRY_RANGES_MAX)
def forget_jobs(state: State, _: int, log_time_ms: int, before_ms: int, size_bytes: int, /) -> None:
    """Forget the oldest generation of ended jobs, if it is from before `before_ms` or the size is exceeded."""
    jobs = state.jobs
    if jobs is None or not jobs.ledger.generations:
        return
    if jobs.ledger.generations[0].latest_ms < before_ms or jobs.ledger.size_bytes > size_bytes:
        jobs.forget_oldest(log_time_ms)
