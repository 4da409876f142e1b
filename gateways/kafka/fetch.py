"""Fetch. The broker creates no fetch sessions, so every request lists all its partitions."""

from __future__ import annotations

from typing import Any, TypeVar

from gateways.kafka.errors import Code, KafkaError, Scope
from gateways.kafka.fetch_positions import FetchPositions
from gateways.kafka.leader_hints import HINTED, add_hint
from gateways.kafka.limits import PACED_REQUEST_BYTES
from gateways.kafka.offsets_topic import fetch_with_offsets
from gateways.kafka.read_replicas import ReadElsewhere, ReadReplicas
from gateways.kafka.schemas.fetch import FETCH
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topics import Topics, check_partition
from node.broker import OFFSETS_TOPIC, Fetched, FetchOptions, PartitionFetch, TopicView
from plait.wire import Buffer
from plait.wire.batch import BatchBuilder, checksum, read_header
from plait.wire.batch.header import CONTROL, CRC_START, START, TRANSACTIONAL, assigned
from plait.wire.errors import PlaitError
from replication.runtime.pacing import LONG_STEP_ITEMS, enter_slice

T = TypeVar("T")
FIRST_VERSION_WITH_IDS = 13
FIRST_VERSION_WITH_HINTS = 16
DEBUGGING_REPLICA = -2
"""The replica id with which `kafka-replica-verification` reads each follower's own copy."""


async def fetch(request: Request) -> Response:
    body = request.body
    if body.session_epoch not in (0, -1):  # any other epoch continues a fetch session
        raise KafkaError(Code.FETCH_SESSION_ID_NOT_FOUND)
    options = FetchOptions(body.min_bytes, body.max_bytes, body.max_wait_ms, reads_uncommitted(body))
    topics = request.session.state(Topics)
    positions = request.session.state(FetchPositions)  # detects an offset from a deleted topic of the same name
    seen: dict[tuple[int, int], PartitionFetch] = {}  # by (topic id, partition)
    by_id = request.version >= FIRST_VERSION_WITH_IDS
    # Version 15 moved the replica id into `replica_state`.
    any_replica = body.replica_id == DEBUGGING_REPLICA or (
        body.replica_state is not None and body.replica_state.replica_id == DEBUGGING_REPLICA
    )
    # A request for many partitions yields to other tasks between its steps.
    is_wide = request.size_bytes >= PACED_REQUEST_BYTES
    by_topic = []
    for topic in body.topics:
        key = topic.topic_id if by_id else topic.topic
        fetches = []
        for wanted in _in_steps(topic.partitions):
            if is_wide:
                await request.pacer.admit(1 + len(wanted))
            fetches += _resolve(request, topics, positions, key, wanted, seen, any_replica)
        by_topic.append(fetches)
    all_fetches = [partition_fetch for fetches in by_topic for partition_fetch in fetches]
    names = {topic_id: partition_fetch.name for (topic_id, _), partition_fetch in seen.items()}
    await _read(request, all_fetches, options, may_read_offsets=OFFSETS_TOPIC in names.values())
    for count, ((topic_id, _), partition_fetch) in enumerate(seen.items(), 1):
        if count % LONG_STEP_ITEMS == 0:
            await enter_slice(request.session.env.clock)
        positions.record(topic_id, names[topic_id], partition_fetch)
    # The list of aborted transactions is null for read_uncommitted. For read_committed it is always empty,
    # because the broker leaves out the batches of those transactions.
    aborted = None if options.uncommitted else ()
    response: Response = {"responses": []}
    for topic, fetches in zip(body.topics, by_topic, strict=True):
        results: list[Response] = []
        response["responses"].append({"topic": topic.topic, "topic_id": topic.topic_id, "partitions": results})
        for step in _in_steps(fetches):
            if is_wide:
                await request.pacer.admit(1 + len(step))
            for partition_fetch in step:
                result = _response(request, partition_fetch, aborted)
                results.append(result)
                if result.get("error_code") in HINTED and request.version >= FIRST_VERSION_WITH_HINTS:
                    # Name the partition's current leader (KIP-951).
                    add_hint(request, response, topic.topic_id, partition_fetch.partition, result)
    return response


async def _read(
    request: Request, fetches: list[PartitionFetch], options: FetchOptions, may_read_offsets: bool
) -> None:
    of_offsets = []
    if may_read_offsets and request.broker.topology.offsets_topic() is not None:
        of_offsets = [fetch for fetch in fetches if fetch.name == OFFSETS_TOPIC and fetch.result is None]
    if of_offsets:
        others = [fetch for fetch in fetches if fetch.name != OFFSETS_TOPIC or fetch.result is not None]
        await fetch_with_offsets(request, of_offsets, others, options)
    elif request.body.rack_id:
        await request.session.state(ReadReplicas).fetch(fetches, options)
    else:
        await request.broker.logs.fetch_many(fetches, options)


def _in_steps(partitions: list[T]) -> list[list[T]]:
    if len(partitions) <= LONG_STEP_ITEMS:
        return [partitions]
    return [partitions[at : at + LONG_STEP_ITEMS] for at in range(0, len(partitions), LONG_STEP_ITEMS)]


def reads_uncommitted(body: Any) -> bool:
    if body.isolation_level not in (0, 1):
        raise KafkaError(Code.INVALID_REQUEST, f"isolation level is 0 or 1, not {body.isolation_level}")
    return not body.isolation_level  # 0 is read_uncommitted, and 1 read_committed


def _resolve(
    request: Request,
    topics: Topics,
    positions: FetchPositions,
    key: str | bytes,
    wanted: list[Any],
    seen: dict[tuple[int, int], PartitionFetch],
    any_replica: bool,
) -> list[PartitionFetch]:
    """Build a fetch for each `wanted` partition of the topic whose name or id is `key`, and add it to `seen`.

    A partition that is already in `seen` is skipped. A fetch that is refused here gets the error as its result.
    """
    try:
        topic = topics.find(key, "read")
    except (KafkaError, PlaitError) as error:
        return [
            PartitionFetch("", requested.partition, offset=0, max_bytes=0, result=error) for requested in wanted
        ]
    fetches = []
    for requested in wanted:
        identity = (topic.topic_id, requested.partition)
        if identity in seen:
            continue
        fetch = PartitionFetch(
            topic.name, requested.partition, requested.fetch_offset, requested.partition_max_bytes
        )
        fetches.append(fetch)
        seen[identity] = fetch
        try:
            if any_replica:
                _check_has_copies(topic, requested.partition)
            elif request.body.rack_id and not topic.is_offsets_topic:  # a follower may serve it (KIP-392)
                request.session.state(ReadReplicas).choose(request, topic, fetch, requested.current_leader_epoch)
            else:
                topics.check_leader(topic, requested.partition, requested.current_leader_epoch)
            positions.check(topic.topic_id, fetch)
        except (KafkaError, PlaitError) as error:
            fetch.result = error.with_traceback(None)
    return fetches


def _check_has_copies(topic: TopicView, partition: int) -> None:
    """Two reads of `__consumer_offsets` differ whenever a group commits, which would look like corruption."""
    check_partition(topic, partition)
    if topic.is_offsets_topic:
        raise KafkaError(Code.REPLICA_NOT_AVAILABLE, f"{OFFSETS_TOPIC} is a view, and has no copies to compare")


def _response(request: Request, wanted: PartitionFetch, aborted: tuple[()] | None) -> Response:
    result = wanted.result
    if not isinstance(result, Fetched):
        assert result is not None, "fetch_many gives every partition a result"
        if isinstance(result, ReadElsewhere):
            return {"partition_index": wanted.partition, "preferred_read_replica": result.node_id, "records": b""}
        code = request.code(result, Scope.FETCH)
        return {"partition_index": wanted.partition, "error_code": code, "records": b""}
    return {
        "partition_index": wanted.partition,
        "high_watermark": result.high_watermark,
        "last_stable_offset": result.end_offset,
        "log_start_offset": result.start_offset,
        "aborted_transactions": aborted,
        "records": _records(result) if result.next_offset > wanted.offset else b"",
    }


def _records(fetched: Fetched) -> list[Buffer]:
    """Return the batches. If the last offsets were aborted or compacted away, add a control batch to cover them.

    A client learns its next offset only from batches, and would otherwise fetch the same offset forever.
    """
    batches = list(fetched.batches)
    last_offset = fetched.next_offset - 1
    if not batches or read_header(batches[-1]).last_offset < last_offset:
        batches += assigned(_CONTROL_BATCH, last_offset, leader_epoch=-1)
    return batches


def _control_batch() -> bytes:
    """Build a commit marker of no producer, which clients skip."""
    builder = BatchBuilder()
    # The key is version 0 and type 1 (commit). The value is version 0 and coordinator epoch 0.
    builder.append(value=bytes(6), key=b"\0\0\0\1", timestamp_ms=-1)
    batch = bytearray(builder.build())
    batch[CRC_START + 1] |= CONTROL | TRANSACTIONAL  # the low byte of the attributes
    # The CRC covers the attributes, so replace it. It is the last field of START.
    *before_crc, _ = START.unpack_from(batch)
    START.pack_into(batch, 0, *before_crc, checksum(batch))
    return bytes(batch)


_CONTROL_BATCH = _control_batch()

HANDLERS: Handlers = {FETCH: fetch}
