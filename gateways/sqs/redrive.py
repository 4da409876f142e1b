"""Actions on dead-letter queues and message move tasks.

A move task is a Plait redrive that also gives the messages new ids. Each partition keeps its own record of a task,
under the task's *token*, or id. In this file, `parts` are those records of one task.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Annotated

import msgspec

from gateways.sqs.addresses import arn_resource
from gateways.sqs.errors import SQS, AwsError, invalid_parameter
from gateways.sqs.failover import retrying
from gateways.sqs.queue import FIFO_SUFFIX, find_queue, list_queues
from gateways.sqs.redrive_policy import queue_of_arn
from gateways.sqs.request import Handlers, Params, QueueParams, Request, Result
from node.broker import NO_QUEUE, TARGET_DELETED, RedriveProgress, RedriveSpec, TaskRecord, through_failover
from plait.wire.errors import InUse
from plait.wire.mapping.sqs import MESSAGE_ID

SOURCES_MAX = 1_000
_STATUSES = {"stopping": "CANCELLING", "running": "RUNNING", "stopped": "CANCELLED", "done": "COMPLETED"}
"""Maps a task's state in one partition to SQS's status. If the partitions differ, the first in this table wins."""
_MISSING_QUEUE = "AWS.SimpleQueueService.NonExistentQueue"


class ListSources(QueueParams):
    next_token: str = ""
    max_results: Annotated[int, msgspec.Meta(ge=1, le=SOURCES_MAX)] | None = None


class StartTask(Params):
    source_arn: str
    destination_arn: str = ""
    max_number_of_messages_per_second: Annotated[int, msgspec.Meta(ge=1, le=500)] | None = None


class ListTasks(Params):
    source_arn: str
    max_results: Annotated[int, msgspec.Meta(ge=1, le=10)] = 1


class CancelTask(Params):
    task_handle: str


class _Handle(msgspec.Struct, rename="camel"):
    task_id: str
    source_arn: str

    def encode(self) -> str:
        return b64encode(msgspec.json.encode(self)).decode()


async def list_sources(request: Request, params: ListSources) -> Result:
    name = request.queue_name(params.queue_url)
    await find_queue(request.broker, name, current=True)
    sources = [source for source in await _dead_letter_sources(request, name) if source > params.next_token]
    page = sources[: params.max_results or SOURCES_MAX]
    result: Result = {"queueUrls": [request.queue_url(source) for source in page]}
    if params.max_results and len(page) < len(sources):
        result["NextToken"] = page[-1]
    return result


async def _dead_letter_sources(request: Request, name: str) -> list[str]:
    """Return the sorted names of the queues whose dead-letter queue is `name`."""
    return [queue.name for queue in await list_queues(request.broker) if queue.settings.dead_letter == name]


async def start_task(request: Request, params: StartTask) -> Result:
    # An SDK sends the same invocation id with each retry. As the token, it keeps a retry from starting a new task.
    invocation = request.http.headers.get(b"amz-sdk-invocation-id", b"")[:64].decode("latin-1")
    token = invocation or request.context.new_id()
    await through_failover(request.env.clock, lambda: _start(request, params, token))
    return {"TaskHandle": _Handle(token, params.source_arn).encode()}


async def _start(request: Request, params: StartTask, token: str) -> None:
    source = await _existing_queue(request, "SourceArn", params.source_arn)
    target = ""  # without a target, each message returns to the queue that it came from
    if params.destination_arn:
        target = await _existing_queue(request, "DestinationArn", params.destination_arn)
    if target and source.endswith(FIFO_SUFFIX) != target.endswith(FIFO_SUFFIX):
        raise invalid_parameter(SQS, "The source and the destination must both be FIFO or standard queues.")
    if not await _dead_letter_sources(request, source):
        raise invalid_parameter(SQS, "Source queue must be configured as a Dead Letter Queue.")
    rate_per_s = params.max_number_of_messages_per_second or 0
    spec = RedriveSpec(token, target, id_header=MESSAGE_ID, rate_per_s=rate_per_s)
    try:
        await request.broker.queues.redrive(source, spec).wait()
    except InUse:
        raise invalid_parameter(
            SQS,
            "There is already a task running. Only one active task is allowed for a source queue arn at a given "
            "time.",
        )


async def list_tasks(request: Request, params: ListTasks) -> Result:
    source = await _existing_queue(request, "SourceArn", params.source_arn)
    tasks = _by_token(await request.broker.queues.redrives(source).wait())
    latest = list(tasks.values())[: params.max_results]
    return {"Results": [_describe(request, params.source_arn, parts) for parts in latest]}


async def cancel_task(request: Request, params: CancelTask) -> Result:
    try:
        handle = msgspec.json.decode(b64decode(params.task_handle, validate=True), type=_Handle)
    except (ValueError, msgspec.DecodeError):
        raise invalid_parameter(SQS, "Value for parameter TaskHandle is invalid.")
    source = await _existing_queue(request, "SourceArn", handle.source_arn)
    queues = request.broker.queues
    parts = _by_token(await queues.redrives(source).wait()).get(handle.task_id)
    if parts is None:
        raise AwsError("ResourceNotFoundException", "Task does not exist.")
    if _status(parts) in ("RUNNING", "CANCELLING"):
        after_stopping = await queues.redrives(source, stop=True).wait()
        parts = _by_token(after_stopping).get(handle.task_id, parts)
    elif _status(parts) != "CANCELLED":  # a retry of a cancel succeeds
        raise AwsError("ResourceNotFoundException", "The task has ended. Only a running task can be cancelled.")
    return {"ApproximateNumberOfMessagesMoved": sum(part.moved for part in parts)}


async def _existing_queue(request: Request, parameter: str, arn: str) -> str:
    if arn_resource(arn, SQS) is None:
        raise invalid_parameter(SQS, f"Value {arn[:200]} for parameter {parameter} is not the ARN of a queue.")
    queue = await queue_of_arn(request, arn)
    if queue is None:
        message = f"The resource that you specified for the {parameter} parameter doesn't exist."
        raise AwsError("ResourceNotFoundException", message)
    return queue.name


def _by_token(progress: list[RedriveProgress]) -> dict[str, list[TaskRecord]]:
    """Group the partitions' records by task, newest first."""
    tasks: dict[str, list[TaskRecord]] = {}
    for partition in progress:
        for task in partition.tasks or ():
            tasks.setdefault(task.token, []).append(task)
    return tasks


def _status(parts: list[TaskRecord]) -> str:
    """Return a task's status, given its record from each partition. It has failed if messages stayed behind."""
    states = {part.state for part in parts}
    status = next(status for state, status in _STATUSES.items() if state in states)
    return "FAILED" if status == "COMPLETED" and any(part.stayed for part in parts) else status


def _describe(request: Request, source_arn: str, parts: list[TaskRecord]) -> Result:
    first = parts[0]
    status = _status(parts)
    entry: Result = {
        "Status": status,
        "SourceArn": source_arn,
        "ApproximateNumberOfMessagesMoved": sum(part.moved for part in parts),
        "ApproximateNumberOfMessagesToMove": sum(part.total for part in parts),
        "StartedTimestamp": first.started_ms,
    }
    if status == "RUNNING":
        entry["TaskHandle"] = _Handle(first.token, source_arn).encode()
    if status == "FAILED":
        # `stayed` has (reason, count) for the messages that were not moved. SQS reports only one reason.
        first_reason = next(reason for part in parts for reason, _ in part.stayed)
        is_queue_missing = first_reason in (TARGET_DELETED, NO_QUEUE)
        entry["FailureReason"] = _MISSING_QUEUE if is_queue_missing else "CouldNotDetermineMessageSource"
    if first.target:
        entry["DestinationArn"] = request.arn(SQS, first.target)
    if first.rate_per_s:
        entry["MaxNumberOfMessagesPerSecond"] = first.rate_per_s
    return entry


HANDLERS: Handlers = {
    "ListDeadLetterSourceQueues": retrying(list_sources),
    "StartMessageMoveTask": start_task,
    "ListMessageMoveTasks": retrying(list_tasks),
    "CancelMessageMoveTask": retrying(cancel_task),
}
