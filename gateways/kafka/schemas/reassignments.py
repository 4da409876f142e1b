"""AlterPartitionReassignments and ListPartitionReassignments."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

ALTER_PARTITION_REASSIGNMENTS = Api(
    45,
    "AlterPartitionReassignments",
    "0-1",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        timeout_ms int32 =60000
        allow_replication_factor_change bool 1+ =true
        topics []
            name string
            partitions []
                partition_index int32
                replicas []int32?
    """,
    response="""
        throttle_time_ms int32
        allow_replication_factor_change bool 1+ =true
        error_code int16
        error_message string?
        responses []
            name string
            partitions []
                partition_index int32
                error_code int16
                error_message string?
    """,
)

LIST_PARTITION_REASSIGNMENTS = Api(
    46,
    "ListPartitionReassignments",
    "0",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        timeout_ms int32 =60000
        topics []?
            name string
            partition_indexes []int32
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        topics []
            name string
            partitions []
                partition_index int32
                replicas []int32
                adding_replicas []int32
                removing_replicas []int32
    """,
)
