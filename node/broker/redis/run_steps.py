"""Turns the requests of Redis commands into the steps of a run, and the run's reply into their results."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import astuple

from node.partition.redis.stream_group_reads import GroupRead, Wakeup
from node.partition.redis.stream_reader import StreamInfo
from node.partition.redis.stream_scan import PAGE_ENTRIES
from node.partition.stream_runs import RunReply, StepReply
from node.records.redis.stream_ids import Append, StreamEntry, Trim
from node.rpc.base import Rpc
from node.rpc.redis.stream_groups import GroupCommandRpc, PendingRangeRpc, PendingSummaryRpc, ReadGroupRpc
from node.rpc.redis.streams import (
    ConfigureIdempotenceRpc,
    DeleteEntriesRpc,
    DeleteReferencedRpc,
    DescribeStreamRpc,
    ReadStreamRpc,
    SetStreamIdRpc,
    StreamPage,
    TrimStreamRpc,
)
from node.state.commands.redis import runs
from node.state.commands.redis.runs import AddEntries, DeleteReferenced, Step
from node.state.commands.redis.stream_groups import Operation
from node.state.commands.redis.stream_references import STEP_ENTRIES
from plait.wire.errors import OutcomeUnknown

StreamRequest = Append | Rpc[Any]
_REMOVING_OPERATIONS = (Operation.ACK, Operation.DESTROY, Operation.DELETE_CONSUMER)


def removes(request: Rpc[Any]) -> bool:
    """Return whether a request acknowledges or deletes something. Trims are left to the caller."""
    if isinstance(request, GroupCommandRpc):
        return request.operation in _REMOVING_OPERATIONS
    return isinstance(request, DeleteEntriesRpc | DeleteReferencedRpc)


def decides_later_ids(request: StreamRequest) -> bool:
    """Return whether the leader must apply a request before it can give later XADDs their IDs."""
    return isinstance(request, SetStreamIdRpc | ConfigureIdempotenceRpc)


def steps_of(requests: Sequence[StreamRequest]) -> list[Step]:
    steps: list[Step] = []
    adding: AddEntries | None = None
    for request in requests:
        if not isinstance(request, Append):
            _add_step(steps, _step_of(request))
            adding = None
        elif adding is not None and (adding.trim is None or _trims_as_much(request, adding.trim)):
            adding.count += 1
            adding.trim = request.trim
        else:
            adding = AddEntries(1, request.trim)
            steps.append(adding)
    return steps


def _add_step(steps: list[Step], step: Step) -> None:
    """Merge consecutive XACKDELs or XDELEXs with the same options, since each change of the gaps is costly."""
    last = steps[-1] if steps else None
    if (
        isinstance(last, DeleteReferenced)
        and isinstance(step, DeleteReferenced)
        and (last.ref, last.group) == (step.ref, step.group)
        and len(last.ids) < STEP_ENTRIES
    ):
        last.ids = [*last.ids, *step.ids]
    else:
        steps.append(step)


def _trims_as_much(append: Append, earlier: Sequence[Any]) -> bool:
    """Return whether an XADD's trim also removes all that the trim of the XADD directly before it would."""
    trim: Trim | None = append.trim
    if trim is None or append.id is not None or append.producer:  # it may store nothing, and then does not trim
        return False
    before = Trim(*earlier)
    if trim.min_id is None or before.min_id is None:
        return trim == before
    return trim.min_id >= before.min_id and trim[2:] == before[2:]


def _step_of(request: Rpc[Any]) -> Step:
    match request:
        case GroupCommandRpc():
            return runs.ChangeGroup(request.operation, request.group, request.arguments)
        case ReadGroupRpc():
            read = GroupRead(*request.read)
            count = min(read.limit, PAGE_ENTRIES)
            return runs.ReadGroup(request.group, read.consumer, count, read.no_ack, read.min_idle_ms)
        case DeleteEntriesRpc():
            return runs.DeleteEntries(request.ids)
        case DeleteReferencedRpc():
            return DeleteReferenced(request.ref, request.group, request.ids)
        case TrimStreamRpc():
            return runs.TrimEntries(request.trim)
        case SetStreamIdRpc():
            return runs.SetLastId(*astuple(request))
        case ConfigureIdempotenceRpc():
            return runs.ConfigureIdempotence(*astuple(request))
        case ReadStreamRpc():
            return runs.ReadRange(request.first_id, request.last_id, request.count, request.reverse)
        case DescribeStreamRpc(with_entries=False):
            return runs.CountEntries()
        case PendingSummaryRpc():
            return runs.SummarizePending(request.group)
        case PendingRangeRpc():
            return runs.ListPending(*astuple(request))
    raise AssertionError(f"{type(request).__name__} cannot be part of a run")


def results_of(requests: Sequence[StreamRequest], steps: Sequence[Step], reply: RunReply) -> Iterator[Any]:
    """Yield the result or PlaitError that each request would have had by itself."""
    appends = iter(reply.appends)
    others = (row for step, row in zip(steps, reply.steps, strict=True) if not isinstance(step, AddEntries))
    outcomes: list[int] = []  # the rest of a merged delete's
    for request in requests:
        if isinstance(request, Append):
            yield next(appends)
        elif isinstance(request, DeleteReferencedRpc):
            outcomes = outcomes or StepReply(*next(others)).value
            yield outcomes[: len(request.ids)]
            outcomes = outcomes[len(request.ids) :]
        else:
            yield _result_of(request, StepReply(*next(others)), Wakeup(*reply.wakeup))


def _result_of(request: Rpc[Any], reply: StepReply, wakeup: Wakeup) -> Any:
    value, entries, more = reply
    if entries is None:
        return OutcomeUnknown("the command ran, but its entries were removed before they could be sent")
    match request:
        case GroupCommandRpc():
            return [*value, entries]
        case ReadGroupRpc():
            claims = GroupRead(*request.read).min_idle_ms is not None
            return value, entries, wakeup._replace(after_ms=0) if claims else wakeup
        case ReadStreamRpc():
            return StreamPage(list(map(StreamEntry._make, entries)), more)
        case DescribeStreamRpc():
            length, last_id, max_deleted_id, added = value
            return StreamInfo(length, last_id, max_deleted_id, added, stable_id=last_id, first=None, last=None)
    return value
