"""DeleteMessage, ChangeMessageVisibility and their batches."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from msgspec import field

from gateways.sqs.batches import batch_result, check_entry_ids, single_result
from gateways.sqs.errors import AwsError
from gateways.sqs.fifo import expired_handle
from gateways.sqs.message_checks import VISIBILITY_S_MAX, check_range, invalid_value
from gateways.sqs.pending import Pending, on_queue, when_done
from gateways.sqs.queue import SqsQueue
from gateways.sqs.receipts import decode_receipt
from gateways.sqs.request import Handlers, Params, QueueParams, Request, Result
from gateways.sqs.topics import check_can_receive
from node.broker import Settled, TraceQuery
from plait.wire.errors import BadRequest, PlaitError
from replication.runtime.promise import Promise


class DeleteMessage(QueueParams):
    receipt_handle: str


class DeleteEntry(Params):
    id: str
    receipt_handle: str


class DeleteMessageBatch(QueueParams):
    entries: list[DeleteEntry] = field(default_factory=list)


class ChangeMessageVisibility(QueueParams):
    receipt_handle: str
    visibility_timeout: int


class VisibilityEntry(Params):
    id: str
    receipt_handle: str
    visibility_timeout: int = 0


class ChangeMessageVisibilityBatch(QueueParams):
    entries: list[VisibilityEntry] = field(default_factory=list)


Change = tuple[str, int | None]
"""A receipt handle, and the new visibility timeout in seconds or None to delete the message."""


class Call(NamedTuple):
    """The changes that have these in common share one command."""

    topic_id: int
    partition: int
    action: str
    span_ms: int
    repeat: int = 0
    """Separates the changes to one message, because a command reports failures by offset."""


def delete_message(request: Request, params: DeleteMessage) -> Pending:
    return on_queue(request, params.queue_url, partial(_delete, request, params.receipt_handle))


def change_message_visibility(request: Request, params: ChangeMessageVisibility) -> Pending:
    changes = [(params.receipt_handle, params.visibility_timeout)]
    return on_queue(request, params.queue_url, partial(_settle, request, changes, single_result))


def delete_message_batch(request: Request, params: DeleteMessageBatch) -> Pending:
    changes = [(entry.receipt_handle, None) for entry in params.entries]
    return _settle_batch(request, params.queue_url, [entry.id for entry in params.entries], changes)


def change_message_visibility_batch(request: Request, params: ChangeMessageVisibilityBatch) -> Pending:
    changes = [(entry.receipt_handle, entry.visibility_timeout) for entry in params.entries]
    return _settle_batch(request, params.queue_url, [entry.id for entry in params.entries], changes)


def _delete(request: Request, handle: str, queue: SqsQueue) -> Pending:
    """Like `_settle`, for its most frequent case. In a standard queue, a delete succeeds even if it comes late."""
    if queue.fifo or queue.topic:
        return _settle(request, [(handle, None)], single_result, queue)
    broker = request.broker
    receipt = decode_receipt(handle, queue.receipt_scope(broker.cluster_id))
    if receipt is None:
        raise _invalid_handle(handle)
    topic_id, partition, offset, lease_id, _ = receipt
    items = [(lease_id, offset, offset)]
    deleted = broker.receiver.settle(*queue.source, (broker.cluster_id, topic_id), partition, "delete", 0, items)

    def respond() -> Result:
        if deleted.error is not None:
            raise _settle_error(handle, deleted.error)
        return {}

    return when_done([deleted], respond)


def _settle_batch(request: Request, url: str, ids: list[str], changes: Sequence[Change]) -> Pending:
    def settle(queue: SqsQueue) -> Pending:
        check_entry_ids(request, ids)
        return _settle(request, changes, partial(batch_result, request, ids), queue)

    return on_queue(request, url, settle)


def _settle(
    request: Request,
    changes: Sequence[Change],
    respond: Callable[[list[Result | Exception]], Result],
    queue: SqsQueue,
) -> Pending:
    """Apply the valid changes, then call `respond` with the outcome of each."""
    check_can_receive(queue)
    plans: list[tuple[Call, int] | AwsError] = []
    leases: dict[Call, dict[int, int]] = {}  # lease ids by offset
    for change in changes:
        try:
            call, offset, lease_id = _plan(request, queue, *change)
        except AwsError as error:
            plans.append(error)
            continue
        while leases.setdefault(call, {}).setdefault(offset, lease_id) != lease_id:
            call = call._replace(repeat=call.repeat + 1)
        plans.append((call, offset))
    settle, cluster_id = request.broker.receiver.settle, request.broker.cluster_id
    results: dict[Call, Promise[Settled]] = {}
    for call, by_offset in leases.items():
        items = [(lease_id, offset, offset) for offset, lease_id in by_offset.items()]
        source = cluster_id, call.topic_id
        results[call] = settle(*queue.source, source, call.partition, call.action, call.span_ms, items)

    def is_lost(call: Call, offset: int) -> bool:
        settled = results[call].value
        return settled is not None and any(first <= offset <= last for first, last in settled.lost)

    def outcome(change: Change, plan: tuple[Call, int] | AwsError) -> Result | Exception:
        if isinstance(plan, AwsError):
            return plan
        call, offset = plan
        error = results[call].error
        if error is not None:
            return _settle_error(change[0], error)
        if not is_lost(call, offset):
            return {}
        if queue.fifo:
            return expired_handle(change[0])
        reason = "Message does not exist or is not available for visibility timeout change"
        return invalid_value("ReceiptHandle", change[0], reason)

    if not queue.fifo:
        return when_done(list(results.values()), lambda: respond(list(map(outcome, changes, plans))))

    async def respond_for_fifo() -> Result:
        await when_done(list(results.values()), dict).wait()
        outcomes = list(map(outcome, changes, plans))
        for index, plan in enumerate(plans):
            if not isinstance(plan, AwsError) and plan[0].action == "ack" and is_lost(*plan):
                try:
                    if await _was_discarded(request, queue, plan[0].partition, plan[1]):
                        outcomes[index] = {}
                except PlaitError as error:
                    outcomes[index] = error
        return respond(outcomes)

    return respond_for_fifo()


async def _was_discarded(request: Request, queue: SqsQueue, partition: int, offset: int) -> bool:
    """Return whether a purge or retention removed a message, so that the worker who held it may still delete it.

    A message that the history no longer knows counts too: it cannot be received again either.
    """
    trace = await request.broker.reader.trace(queue.name, partition, TraceQuery("", offset)).wait()
    return trace.state in ("dropped", "gone")


def _plan(request: Request, queue: SqsQueue, handle: str, timeout_s: int | None) -> tuple[Call, int, int]:
    """Return the call, offset and lease id for a change. Raises AwsError."""
    receipt = decode_receipt(handle, queue.receipt_scope(request.broker.cluster_id))
    if receipt is None:
        raise _invalid_handle(handle)
    check_range("VisibilityTimeout", timeout_s, 0, VISIBILITY_S_MAX)
    if timeout_s is None:
        action = "ack" if queue.fifo else "delete"
    elif not timeout_s:
        action = "return" if queue.fifo else "hide"
    elif request.env.clock.wall_ms() - receipt.leased_ms < (VISIBILITY_S_MAX - timeout_s) * 1_000:
        action = "extend" if queue.fifo else "hide"
    else:
        reason = f"Total VisibilityTimeout for the message is beyond the limit [{VISIBILITY_S_MAX} seconds]"
        raise invalid_value("VisibilityTimeout", timeout_s, reason)
    call = Call(receipt.topic_id, receipt.partition, action, (timeout_s or 0) * 1_000)
    return call, receipt.offset, receipt.lease_id


def _settle_error(handle: str, error: Exception) -> Exception:
    """BadRequest means that the handle is from another queue."""
    return _invalid_handle(handle) if isinstance(error, BadRequest) else error


def _invalid_handle(handle: str) -> AwsError:
    message = f'The input receipt handle "{handle:.200}" is not a valid receipt handle.'
    return AwsError("ReceiptHandleIsInvalid", message)


HANDLERS: Handlers = {
    "DeleteMessage": delete_message,
    "DeleteMessageBatch": delete_message_batch,
    "ChangeMessageVisibility": change_message_visibility,
    "ChangeMessageVisibilityBatch": change_message_visibility_batch,
}
