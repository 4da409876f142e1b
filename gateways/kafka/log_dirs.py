"""DescribeLogDirs: the size of each replica in this node's data directory."""

from __future__ import annotations

from gateways.kafka.schemas.log_dirs import DESCRIBE_LOG_DIRS
from gateways.kafka.session import Handlers, Request, Response
from plait.wire.errors import PlaitError


def describe_log_dirs(request: Request) -> Response:
    topology, asked = request.broker.topology, request.body.topics
    wanted = {(each.topic, number) for each in asked or () for number in each.partitions}
    try:
        sizes = topology.replica_bytes()
    except PlaitError as error:  # versions 1 and 2 have no error code, and answer with no directories
        return {"error_code": request.code(error)}
    topics = []
    for name, by_partition in sizes.items():
        partitions = [
            {"partition_index": number, "partition_size": size_bytes}
            for number, size_bytes in by_partition.items()
            if asked is None or (name, number) in wanted
        ]
        if partitions:
            topics.append({"name": name, "partitions": partitions})
    return {"results": [{"log_dir": request.session.options.data_directory, "topics": topics}]}


HANDLERS: Handlers = {DESCRIBE_LOG_DIRS: describe_log_dirs}
