"""ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.fetch import reads_uncommitted
from gateways.kafka.offsets_topic import locate_in_offsets
from gateways.kafka.schemas.list_offsets import DELETE_RECORDS, LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topics import Topics
from node.broker import Located, TopicView
from plait.wire.errors import PlaitError, SettingInvalid
from replication.runtime.promise import Promise, resolved, start

EARLIEST_LOCAL = -4
LATEST_TIERED = -5
EARLIEST_PENDING_UPLOAD = -6
_SPECIAL_TIMESTAMPS = {
    -1: ("end", 0),
    -2: ("start", 0),
    -3: ("max_timestamp", 7),
    EARLIEST_LOCAL: ("local", 8),
    LATEST_TIERED: ("local", 9),
    EARLIEST_PENDING_UPLOAD: ("local", 11),
}
"""Maps each negative timestamp to the name of its lookup, and the first version of ListOffsets that has it."""
PARTITIONS_AT_ONCE = 64
"""Maximum partitions that one request works on concurrently."""

Serve = Callable[[TopicView, int, Any, int], Promise[Response]]
"""Serves one partition, given the topic, the partition's number, its request and its leader epoch."""


async def list_offsets(request: Request) -> Response:
    uncommitted = reads_uncommitted(request.body)

    tasks = request.session.node.tasks

    def serve(topic: TopicView, partition: int, wanted: Any, epoch: int) -> Promise[Response]:
        # `at` says what to look up: a time in ms, or the name that a negative timestamp stands for, such as "end".
        at = wanted.timestamp
        if at < 0:
            if at not in _SPECIAL_TIMESTAMPS:
                raise KafkaError(Code.UNSUPPORTED_VERSION)
            at, first_version = _SPECIAL_TIMESTAMPS[at]
            if request.version < first_version:
                raise KafkaError(Code.UNSUPPORTED_VERSION)
        if topic.is_offsets_topic:
            is_tiered = wanted.timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD)
            return (
                resolved({}) if is_tiered else start(tasks, "offsets", locate_in_offsets(request, partition, at))
            )
        if at == "local":
            return start(tasks, "offsets", _tier_offset(request, topic.name, partition, wanted.timestamp))

        def describe(located: Located) -> Response:
            if at in ("start", "end"):
                # Clients compare positions by leader epoch first. So the reported epoch must not be higher than
                # that of the record at the offset. The current epoch is safe only at the high watermark, where no
                # record exists yet. Any other offset gets -1, for unknown.
                is_high_watermark = at == "end" and uncommitted
                return {"offset": located.offset, "leader_epoch": epoch if is_high_watermark else -1}
            match = located.match
            if match is None:  # no record qualifies, so the response keeps its default fields
                return {}
            return {"offset": located.offset, "timestamp": match.timestamp_ms, "leader_epoch": match.leader_epoch}

        return request.broker.logs.locate(topic.name, partition, at, uncommitted).map(describe)

    return await _each_partition(request, "name", "partition_index", serve)


async def _tier_offset(request: Request, name: str, partition: int, timestamp: int) -> Response:
    """Answer one of tiered storage's lookups, which all follow from the first offset on the local disk."""
    first_local = await request.broker.logs.locate(name, partition, "local", uncommitted=True).wait()
    has_tiered_records = first_local.offset > first_local.start  # `start` is the log's start, with tiered records
    if timestamp != EARLIEST_LOCAL and not has_tiered_records:
        return {}
    offset = first_local.offset - 1 if timestamp == LATEST_TIERED else first_local.offset
    return {"offset": offset, "leader_epoch": -1}


async def offset_for_leader_epoch(request: Request) -> Response:
    """Report that every epoch ends at the high watermark: what a client has read is never truncated."""

    async def serve(topic: TopicView, partition: int, wanted: Any, epoch: int) -> Response:
        if topic.is_offsets_topic:
            end = (await request.broker.offsets_topic.locate(partition, since_ms=0)).end
        else:
            end = (await request.broker.logs.locate(topic.name, partition, "end", uncommitted=True).wait()).offset
        is_known = 0 <= wanted.leader_epoch <= epoch
        return {"leader_epoch": wanted.leader_epoch, "end_offset": end} if is_known else {}

    return await _each_partition(request, "topic", "partition", _in_tasks(request, serve))


async def delete_records(request: Request) -> Response:
    async def serve(topic: TopicView, partition: int, wanted: Any, _: int) -> Response:
        before = None if wanted.offset == -1 else wanted.offset  # -1 asks to delete up to the high watermark
        try:
            first = await request.broker.logs.delete_records(topic.name, partition, before).wait()
        except SettingInvalid as error:
            raise KafkaError(Code.POLICY_VIOLATION, error.message) from None
        return {"low_watermark": first}

    return await _each_partition(request, "name", "partition_index", _in_tasks(request, serve))


def _in_tasks(request: Request, serve: Callable[[TopicView, int, Any, int], Awaitable[Response]]) -> Serve:
    return lambda *partition: start(request.session.node.tasks, "kafka partition", serve(*partition))


async def _each_partition(request: Request, name_field: str, number_field: str, serve: Serve) -> Response:
    """Serve the partitions of a request, each with its own result or error code.

    `name_field` and `number_field` are this API's field names for a topic's name and a partition's number.
    `request.pacer` counts work, and lets other tasks run during a large request.
    """
    topics = request.session.state(Topics)
    responses = []
    work = []
    seen = set()
    for wanted in request.body.topics:
        await request.pacer.admit()
        name = getattr(wanted, name_field)
        results = [
            {number_field: getattr(requested, number_field)}
            async for requested in request.pacer.each(wanted.partitions)
        ]
        responses.append({name_field: name, "partitions": results})
        try:
            topic = await topics.find_current(name, "delete" if request.api is DELETE_RECORDS else "describe")
        except (KafkaError, PlaitError) as error:
            async for result in request.pacer.each(results):
                result["error_code"] = request.code(error)
            continue
        for requested, result in zip(wanted.partitions, results, strict=True):
            await request.pacer.admit()
            identity = (topic.topic_id, result[number_field])
            if identity in seen:
                result["error_code"] = Code.INVALID_REQUEST
            else:
                seen.add(identity)
                work.append((topic, requested, result))

    running: deque[tuple[Promise[Response], Response]] = deque()

    async def finish_oldest() -> None:
        served, result = running.popleft()
        try:
            result.update(await served.wait())
        except (KafkaError, PlaitError) as error:
            result["error_code"] = request.code(error)

    for topic, requested, result in work:
        await request.pacer.admit()
        try:
            epoch = topics.check_leader(
                topic, result[number_field], getattr(requested, "current_leader_epoch", -1)
            )
            running.append((serve(topic, result[number_field], requested, epoch), result))
        except (KafkaError, PlaitError) as error:
            result["error_code"] = request.code(error)
        if len(running) >= PARTITIONS_AT_ONCE:
            await finish_oldest()
    while running:
        await finish_oldest()
    return {"topics": responses}


HANDLERS: Handlers = {
    LIST_OFFSETS: list_offsets,
    OFFSET_FOR_LEADER_EPOCH: offset_for_leader_epoch,
    DELETE_RECORDS: delete_records,
}
