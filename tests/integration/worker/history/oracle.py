"""Judges a history by the manual's rules. It uses nothing of the worker's code."""

import math
from collections import defaultdict
from dataclasses import dataclass, field

from tests.integration.worker.history.plan import POSTPONE_S, PROCESSES, TIMEOUT_S

REPORT_DELAY_S = 0.15
"""How long after the start of its clock a call may be recorded, on a busy machine."""
ERRORS = {
    "raise": "OSError: {}",
    "panic": "Panic: {}",
    "group": "KeyError: {}",
    "reject": "Reject: {}",
    "exit": "ProcessFailed: its process exited with code 9",
    "time limit": "TimeLimitExceeded",
}
"""By outcome, the text in the dead letter of a job with the given id."""


@dataclass
class Fault:
    """A period in which a settlement can be lost."""

    start_s: float
    end_s: float
    worker: int | None
    """None if a node was killed."""
    may_blame: bool = False
    """Whether a worker was killed from outside, which counts against a job that it was running alone."""
    is_crash: bool = False


@dataclass
class Record:
    events: list = field(default_factory=list)
    faults: list = field(default_factory=list)
    deployments: list = field(default_factory=list)
    """By worker."""
    stopped_s: dict = field(default_factory=dict)
    """When each worker was told to stop."""
    dead_letters: list = field(default_factory=list)
    """(job, error)."""
    pauses: list = field(default_factory=list)
    """A `Fault` for each period in which a worker was suspended. Its time limits run on."""


@dataclass
class Call:
    job: int
    worker: int
    number: int
    opened_s: float
    closed_s: float = math.inf
    stop_reason: str | None = None
    began_s: float | None = None
    alive_s: float | None = None
    """When the handler's code was last seen running."""
    step: str | None = None
    """What the handler did at its end."""

    @property
    def outcome(self):
        if self.closed_s == math.inf or self.stop_reason in ("lease lost", "shutdown"):
            return "interrupted"
        return self.stop_reason or self.step or "interrupted"


def calls_of(events):
    calls, latest, by_start = [], {}, {}
    for event in events:
        key, time_s = (event["worker"], event["job"]), event["time_s"]
        if event["event"] == "open":
            latest[key] = Call(event["job"], event["worker"], event["number"], time_s)
            calls.append(latest[key])
        elif event["event"] == "close":
            latest[key].closed_s, latest[key].stop_reason = time_s, event["stop_reason"]
        else:
            call = by_start.setdefault((key, event["began_s"]), latest[key])
            call.began_s, call.alive_s, call.step = event["began_s"], time_s, event.get("step")
    return sorted(calls, key=lambda call: call.opened_s)


def most_at_once(calls):
    began = [call for call in calls if call.began_s is not None]
    changes = sorted([(call.began_s, 1) for call in began] + [(call.alive_s, -1) for call in began])
    running = most = 0
    for _, change in changes:
        running += change
        most = max(most, running)
    return most


def violations(plan, record):
    calls = calls_of(record.events)
    by_job, errors = defaultdict(list), defaultdict(list)
    for call in calls:
        by_job[call.job].append(call)
    for job, error in record.dead_letters:
        errors[job].append(error)
    for job in plan.jobs:
        for problem in _job_violations(job, by_job[job.id], errors[job.id], record):
            yield f"{job} {problem}: {by_job[job.id]}, dead letters {errors[job.id]}"
    yield from _slot_violations(plan, record, calls)


def _slot_violations(plan, record, calls):
    pooled = {each.name for each in plan.handlers if each.runs_in == "process"}
    for worker, deployment in enumerate(record.deployments):
        own = [(plan.jobs[call.job].handler, call) for call in calls if call.worker == worker]
        for name, slots in deployment.concurrency.items():
            if most_at_once([call for handler, call in own if handler == name]) > slots:
                yield f"worker {worker} exceeds the {slots} slots of {name}"
        if most_at_once([call for handler, call in own if handler in pooled]) > PROCESSES:
            yield f"worker {worker} exceeds its processes"


def _job_violations(job, calls, errors, record):
    faults, previous = record.faults, None
    for call in calls:
        numbers = _next_numbers(job, previous, call.opened_s, faults)
        if call.number not in numbers or call.number > len(job.steps):
            yield f"must not have had attempt {call.number} at {call.opened_s}"
        if previous is not None and not _is_disturbed(previous, call.opened_s, faults):
            if previous.outcome == "postpone" and call.opened_s < previous.alive_s + POSTPONE_S - 0.01:
                yield "came back before its delay"
            if call.opened_s < (previous.alive_s or 0) and previous.outcome != "time limit":
                yield "ran twice at once"
        if call.stop_reason == "time limit" and call.closed_s - _earliest_start_s(call, record) < TIMEOUT_S:
            yield "was stopped before its time limit"
        if call.step == "overrun":
            yield "was not stopped"
        is_given_back = call.began_s is None and call.closed_s > record.stopped_s.get(call.worker, math.inf)
        if call.outcome == "interrupted" and not is_given_back and not _is_disturbed(call, call.closed_s, faults):
            yield "was interrupted for no reason"
        previous = call
    if len(errors) > 1:
        yield "is dead more than once"
    elif errors and not _may_be_dead(job, previous, errors[0], faults):
        yield "must not be dead, or not of this"
    elif not errors and (previous is None or previous.outcome != "return"):
        yield "is neither done nor dead"


def _earliest_start_s(call, record):
    """The call's clock may have started before a pause that has delayed its record."""
    start_s = call.opened_s - REPORT_DELAY_S
    for pause in record.pauses:
        if pause.worker == call.worker and pause.start_s <= call.opened_s <= pause.end_s + REPORT_DELAY_S:
            start_s = min(start_s, pause.start_s - REPORT_DELAY_S)
    return start_s


def _is_disturbed(call, until_s, faults):
    return any(
        fault.worker in (None, call.worker) and fault.start_s <= until_s and call.opened_s <= fault.end_s
        for fault in faults
    )


def _next_numbers(job, call, until_s, faults):
    """Return the numbers that the attempt after `call` may have, if it comes at `until_s`."""
    if call is None:
        numbers = {1}
    elif call.step == "crash":
        numbers = {call.number, call.number + 1}  # it counts only if the job ran alone
    elif call.outcome in ("return", "reject"):
        numbers = set()
    elif call.outcome in ERRORS:
        numbers = {call.number + 1} if call.number < len(job.steps) else set()
    else:
        numbers = {call.number}
    if call is not None and _is_disturbed(call, until_s, faults):
        numbers.add(call.number)
    since_s = -math.inf if call is None else call.opened_s
    for fault in faults:
        has_run_alone = fault.may_blame and _crashes_before(fault, faults) >= 2
        if has_run_alone and since_s <= fault.end_s and fault.start_s <= until_s:
            numbers |= {number + 1 for number in numbers}
    return numbers


def _crashes_before(fault, faults):
    return sum(1 for other in faults if (other.may_blame or other.is_crash) and other.start_s < fault.end_s) - 1


def _may_be_dead(job, last, error, faults):
    if error.startswith("No attempts left"):
        return len(job.steps) + 1 in _next_numbers(job, last, math.inf, faults)
    if last is None or last.outcome not in ERRORS or ERRORS[last.outcome].format(job.id) not in error:
        return False
    return last.outcome == "reject" or last.number == len(job.steps)
