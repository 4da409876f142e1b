"""The requests of transactional producers, in transaction protocols 1 and 2 (KIP-890)."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

from gateways.kafka.errors import Code, KafkaError, Scope
from gateways.kafka.schemas.produce import PRODUCE
from gateways.kafka.schemas.transactions import (
    ADD_OFFSETS_TO_TXN,
    ADD_PARTITIONS_TO_TXN,
    END_TXN,
    TXN_OFFSET_COMMIT,
)
from gateways.kafka.session import Handlers, Request, Response
from gateways.kafka.topics import Topics
from node.broker import NO_TICKET, ProducerEpoch, TopicView, TransactionKey
from node.broker.auth.rights import Right
from node.broker.kafka.consumer_groups import METADATA_BYTES_MAX, GroupOffset
from node.broker.kafka.transactional_producers import Committer
from plait.wire import errors

_INIT_PRODUCER_ID_KEY = 22
_FENCED_SINCE = {_INIT_PRODUCER_ID_KEY: 4, ADD_PARTITIONS_TO_TXN.key: 2, ADD_OFFSETS_TO_TXN.key: 2, END_TXN.key: 2}
"""Maps an API key to the first version that knows PRODUCER_FENCED."""
PROTOCOL_2_SINCE = {PRODUCE.key: 12, END_TXN.key: 5, TXN_OFFSET_COMMIT.key: 5}
"""Maps an API key to the first version that uses protocol 2.

In protocol 2, Produce and TxnOffsetCommit join the transaction without a separate request, and EndTxn raises the
epoch.
"""
ABORTABLE_SINCE = {PRODUCE.key: 11, TXN_OFFSET_COMMIT.key: 4}
"""Maps an API key to the first version whose writes outside a transaction get TRANSACTION_ABORTABLE."""
_MEMBER_CODES = {"unknown_member": Code.UNKNOWN_MEMBER_ID, "fenced_instance": Code.FENCED_INSTANCE_ID}


async def init_transactional_producer(request: Request) -> Response:
    body = request.body
    held = ProducerEpoch(body.producer_id, body.producer_epoch)
    try:
        if (held.producer_id < 0) != (held.epoch < 0):  # a client gives both or neither
            raise KafkaError(Code.INVALID_REQUEST)
        given = await request.broker.producers.init(body.transactional_id, body.transaction_timeout_ms, held)
    except (errors.PlaitError, KafkaError) as error:
        return {"error_code": _code(request, error), "producer_id": -1, "producer_epoch": -1}
    return {"producer_id": given.producer_id, "producer_epoch": given.epoch}


async def add_partitions_to_txn(request: Request) -> Response:
    """Add all partitions or none."""
    body = request.body
    key = TransactionKey(
        body.v3_and_below_transactional_id, body.v3_and_below_producer_id, body.v3_and_below_producer_epoch
    )
    codes: dict[tuple[str, int], Code] = {}
    for topic in body.v3_and_below_topics:
        view = await _find(request, key.name, topic.name, "write")  # the topic, or an error code
        codes.update({(topic.name, number): _partition_code(view, number) for number in topic.partitions})
    # `code` is the result for the partitions that have no error of their own.
    if any(codes.values()):  # Code.NONE is 0
        code = Code.OPERATION_NOT_ATTEMPTED
    else:
        code = await _outcome(request, request.broker.producers.add_partitions(key, list(codes)))
    return {
        "results_by_topic_v3_and_below": [
            {
                "name": topic.name,
                "results_by_partition": [
                    {"partition_index": number, "partition_error_code": codes[topic.name, number] or code}
                    for number in topic.partitions
                ],
            }
            for topic in body.v3_and_below_topics
        ]
    }


async def add_offsets_to_txn(request: Request) -> Response:
    body = request.body
    return {"error_code": await _outcome(request, request.broker.producers.add_group(_key(body), body.group_id))}


async def end_txn(request: Request) -> Response:
    body = request.body
    if request.version < PROTOCOL_2_SINCE[END_TXN.key]:
        return {"error_code": await _outcome(request, request.broker.producers.end(_key(body), body.committed))}
    try:
        given = await request.broker.producers.end_epoch(_key(body), body.committed)
    except errors.PlaitError as error:
        return {"error_code": _code(request, error)}
    return {"producer_id": given.producer_id, "producer_epoch": given.epoch}  # for the next transaction


async def txn_offset_commit(request: Request) -> Response:
    body = request.body
    offsets = []
    topics: list[Response] = []
    accepted: list[Response] = []  # the rows that get the result of the commit
    for topic in body.topics:
        view = await _find(request, body.transactional_id, topic.name, "read")  # the topic, or an error code
        rows = []
        for partition in topic.partitions:
            number = partition.partition_index
            metadata = partition.committed_metadata or ""
            code = _partition_code(view, number)
            if not code and len(metadata.encode()) > METADATA_BYTES_MAX:
                code = Code.OFFSET_METADATA_TOO_LARGE
            rows.append({"partition_index": number, "error_code": code})
            if not code and not isinstance(view, Code):  # the second test only narrows the type
                accepted.append(rows[-1])
                offsets.append(
                    GroupOffset(
                        view.topic_id,
                        number,
                        partition.committed_offset,
                        partition.committed_leader_epoch,
                        metadata,
                    )
                )
        topics.append({"name": topic.name, "partitions": rows})
    committer = Committer(body.group_id, body.member_id, body.generation_id, body.group_instance_id or "")
    joins = request.version >= PROTOCOL_2_SINCE[TXN_OFFSET_COMMIT.key]
    code = await _outcome(request, request.broker.producers.commit(_key(body), committer, offsets, joins))
    for row in accepted:
        row["error_code"] = code
    return {"topics": topics}


def _key(body: Any) -> TransactionKey:
    return TransactionKey(body.transactional_id, body.producer_id, body.producer_epoch)


async def _find(request: Request, transactional_id: str, name: str, right: Right) -> TopicView | Code:
    """Check the user's rights and look up a topic. Return the error code for its partitions if that fails."""
    try:
        request.broker.producers.authorize(transactional_id)
        if request.api is TXN_OFFSET_COMMIT:
            request.broker.kafka_groups.authorize(request.body.group_id, "read")
        topic = await request.session.state(Topics).find_current(name, right)
    except (errors.PlaitError, KafkaError) as error:
        code = request.code(error, Scope.TOPIC)
        return Code.COORDINATOR_NOT_AVAILABLE if code == Code.LEADER_NOT_AVAILABLE else code
    is_offset_commit = right == "read"
    if is_offset_commit and topic.kind != "topic":  # a queue has no committed offsets
        return Code.INVALID_TOPIC_EXCEPTION
    return topic


def _partition_code(view: TopicView | Code, number: int) -> Code:
    if isinstance(view, Code):
        return view
    return Code.NONE if 0 <= number < view.partitions else Code.UNKNOWN_TOPIC_OR_PARTITION


async def _outcome(request: Request, work: Awaitable[None]) -> Code:
    try:
        await work
    except errors.PlaitError as error:
        return _code(request, error)
    return Code.NONE


def _code(request: Request, error: Exception) -> Code:
    api = request.api
    match error:
        case errors.ProducerFenced() if api.key in _FENCED_SINCE and request.version >= _FENCED_SINCE[api.key]:
            return Code.PRODUCER_FENCED
        case errors.NotFound() if error.producer_id is not None:
            return Code.INVALID_PRODUCER_ID_MAPPING
        case errors.SettingInvalid():
            return Code.INVALID_TRANSACTION_TIMEOUT
        case errors.StaleGeneration():
            return _MEMBER_CODES.get(error.reason, Code.ILLEGAL_GENERATION)
        case errors.Overloaded() if api is not TXN_OFFSET_COMMIT:
            return Code.CONCURRENT_TRANSACTIONS
        case errors.Overloaded() if error.reason == NO_TICKET:  # this code keeps the client on its connection
            return Code.COORDINATOR_LOAD_IN_PROGRESS
        case errors.TransactionAborted() if api in (ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN):
            return Code.CONCURRENT_TRANSACTIONS  # aborted while it was being opened; the retry learns why
        case errors.TransactionAborted() if (
            api is TXN_OFFSET_COMMIT and request.version >= ABORTABLE_SINCE[api.key]
        ):
            return Code.TRANSACTION_ABORTABLE
    return request.code(error, Scope.TRANSACTION)


HANDLERS: Handlers = {
    ADD_PARTITIONS_TO_TXN: add_partitions_to_txn,
    ADD_OFFSETS_TO_TXN: add_offsets_to_txn,
    END_TXN: end_txn,
    TXN_OFFSET_COMMIT: txn_offset_commit,
}
