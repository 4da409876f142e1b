"""DescribeLogDirs and AlterReplicaLogDirs."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

DESCRIBE_LOG_DIRS = Api(
    35,
    "DescribeLogDirs",
    "1-5",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        topics []?
            topic string
            partitions []int32
    """,
    response="""
        throttle_time_ms int32
        error_code int16 3+
        results []
            error_code int16
            log_dir string
            topics []
                name string
                partitions []
                    partition_index int32
                    partition_size int64
                    offset_lag int64
                    is_future_key bool
            total_bytes int64 4+ =-1
            usable_bytes int64 4+ =-1
            is_cordoned bool 5+
    """,
)

ALTER_REPLICA_LOG_DIRS = Api(
    34,
    "AlterReplicaLogDirs",
    "1-2",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        dirs []
            path string
            topics []
                name string
                partitions []int32
    """,
    response="""
        throttle_time_ms int32
        results []
            topic_name string
            partitions []
                partition_index int32
                error_code int16
    """,
)
