"""DescribeLogDirs and AlterReplicaLogDirs. A node's only log directory is its data directory."""

from __future__ import annotations

from gateways.kafka.errors import Code
from gateways.kafka.schemas.log_dirs import ALTER_REPLICA_LOG_DIRS, DESCRIBE_LOG_DIRS
from gateways.kafka.session import Handlers, Request, Response
from plait.wire.errors import PlaitError


async def describe_log_dirs(request: Request) -> Response:
    topology = request.broker.topology
    asked = request.body.topics
    wanted = {(topic.topic, number) for topic in asked or () for number in topic.partitions}
    try:
        sizes = await topology.replica_bytes()
    except PlaitError as error:  # versions 1 and 2 have no error code, and answer with no directories
        return {"error_code": request.code(error)}
    topics = []
    for name, by_partition in sizes.items():
        await request.pacer.admit(1 + len(by_partition))
        partitions = [
            {"partition_index": number, "partition_size": size_bytes}
            for number, size_bytes in by_partition.items()
            if asked is None or (name, number) in wanted
        ]
        if partitions:
            topics.append({"name": name, "partitions": partitions})
    return {"results": [{"log_dir": request.session.options.data_directory, "topics": topics}]}


def alter_replica_log_dirs(request: Request) -> Response:
    """Accept the data directory, which the rollback file of `kafka-reassign-partitions` names."""
    refusal = None
    try:
        request.broker.topology.check_may_move()
    except PlaitError as error:
        refusal = request.code(error)
    results = []
    for directory in request.body.dirs:
        is_known = directory.path == request.session.options.data_directory
        code = Code.NONE if is_known else Code.LOG_DIR_NOT_FOUND
        if refusal:
            code = refusal
        for topic in directory.topics:
            partitions = [{"partition_index": number, "error_code": code} for number in topic.partitions]
            results.append({"topic_name": topic.name, "partitions": partitions})
    return {"results": results}


HANDLERS: Handlers = {DESCRIBE_LOG_DIRS: describe_log_dirs, ALTER_REPLICA_LOG_DIRS: alter_replica_log_dirs}
