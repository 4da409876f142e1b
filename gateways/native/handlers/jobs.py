"""Handlers for jobs: SETTLE_JOBS, JOB, JOBS and CHANGE_JOB."""

from __future__ import annotations

from functools import partial

from msgspec import DecodeError, msgpack

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import Wanted
from plait.wire import Buffer
from plait.wire.errors import BadRequest
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import Outcome
from plait.wire.native import responses
from plait.wire.native.requests import jobs

_decode_outcomes = msgpack.Decoder(list[Outcome]).decode
_encode = msgpack.Encoder().encode


@handles(jobs.SettleJobs)
def settle(session: Session, request: jobs.SettleJobs, payload: memoryview) -> None:
    """Raises BadRequest or NotFound."""
    try:
        outcomes = _decode_outcomes(payload)
    except (DecodeError, ValueError, RecursionError) as error:
        raise BadRequest(f"SETTLE_JOBS has invalid outcomes; nothing was done: {error}") from None
    offsets = sum(last - first + 1 for _, first, last in request.ranges)
    if not 0 < len(outcomes) == offsets <= jobs.OUTCOMES_MAX:
        raise BadRequest(
            f"SETTLE_JOBS needs one outcome for each of 1 to {jobs.OUTCOMES_MAX} offsets, not {len(outcomes):,} "
            f"for {offsets:,}; nothing was done"
        )
    encoded = [_encode(outcome) for outcome in outcomes]
    if sum(map(len, encoded)) > session.broker.limits.max_record_bytes:
        raise BadRequest("SETTLE_JOBS has more outcomes than fit in max_record_bytes; nothing was done")
    session.consumers.settle(request, encoded)


@handles(jobs.GetJob)
def get(session: Session, request: jobs.GetJob, _: memoryview) -> None:
    """Raises LimitReached."""
    wait_ms = min(request.wait_ms, session.limits.fetch_wait_ms_max)
    if wait_ms:
        session.check_long_poll("wait for the job")
    job = JobId(request.name, request.partition, request.offset, request.check)
    promise = session.broker.jobs.get(job, Wanted(request.with_result, request.with_details), wait_ms)
    session.reply_with(request.correlation, promise, partial(_ok, request.correlation), long_poll=wait_ms > 0)


@handles(jobs.ListJobs)
def page(session: Session, request: jobs.ListJobs, _: memoryview) -> None:
    start = request.partition, request.offset
    promise = session.broker.jobs.page(request.name, start, request.limit, request.task, request.status)
    session.reply_with(request.correlation, promise, partial(_ok, request.correlation))


@handles(jobs.ChangeJob)
def change(session: Session, request: jobs.ChangeJob, _: memoryview) -> None:
    job = JobId(request.name, request.partition, request.offset, request.check)
    action = session.broker.jobs.cancel if request.action == "cancel" else session.broker.jobs.retry
    session.reply_with(request.correlation, action(job), partial(_ok, request.correlation))


def _ok(correlation: int, result: object) -> list[Buffer]:
    return responses.ok(correlation, payload=[_encode(result)])
