"""OffsetCommit, OffsetFetch and OffsetDelete."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

OFFSET_COMMIT = Api(
    8,
    "OffsetCommit",
    "2-10",
    flexible=8,
    scope=Scope.GROUP,
    request="""
        group_id string
        generation_id_or_member_epoch int32 =-1
        member_id string
        group_instance_id string? 7+
        retention_time_ms int64 2-4 =-1
        topics []
            name string 0-9
            topic_id uuid 10+
            partitions []
                partition_index int32
                committed_offset int64
                committed_leader_epoch int32 6+ =-1
                committed_metadata string?
    """,
    response="""
        throttle_time_ms int32 3+
        topics []
            name string 0-9
            topic_id uuid 10+
            partitions []
                partition_index int32
                error_code int16
    """,
)
OFFSET_FETCH = Api(
    9,
    "OffsetFetch",
    "1-10",
    flexible=6,
    scope=Scope.GROUP,
    request="""
        group_id string 0-7
        topics [] 0-7 null=2+
            name string
            partition_indexes []int32
        groups [] 8+
            group_id string
            member_id string? 9+
            member_epoch int32 9+ =-1
            topics []?
                name string 8-9
                topic_id uuid 10+
                partition_indexes []int32
        require_stable bool 7+
    """,
    response="""
        throttle_time_ms int32 3+
        topics [] 0-7
            name string
            partitions []
                partition_index int32
                committed_offset int64
                committed_leader_epoch int32 5+ =-1
                metadata string?
                error_code int16
        error_code int16 2-7
        groups [] 8+
            group_id string
            topics []
                name string 8-9
                topic_id uuid 10+
                partitions []
                    partition_index int32
                    committed_offset int64
                    committed_leader_epoch int32 =-1
                    metadata string?
                    error_code int16
            error_code int16
    """,
)
OFFSET_DELETE = Api(
    47,
    "OffsetDelete",
    "0",
    flexible=None,
    scope=Scope.GROUP,
    request="""
        group_id string
        topics []
            name string
            partitions []
                partition_index int32
    """,
    response="""
        error_code int16
        throttle_time_ms int32
        topics []
            name string
            partitions []
                partition_index int32
                error_code int16
    """,
)
