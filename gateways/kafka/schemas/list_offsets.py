"""ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from gateways.kafka.schema import Api

LIST_OFFSETS = Api(
    2,
    "ListOffsets",
    "1-11",
    flexible=6,
    request="""
        replica_id int32
        isolation_level int8 2+
        topics []
            name string
            partitions []
                partition_index int32
                current_leader_epoch int32 4+ =-1
                timestamp int64
        timeout_ms int32 10+
    """,
    response="""
        throttle_time_ms int32 2+
        topics []
            name string
            partitions []
                partition_index int32
                error_code int16
                timestamp int64 =-1
                offset int64 =-1
                leader_epoch int32 4+ =-1
    """,
)

OFFSET_FOR_LEADER_EPOCH = Api(
    23,
    "OffsetForLeaderEpoch",
    "2-4",
    flexible=4,
    request="""
        replica_id int32 3+ =-2
        topics []
            topic string
            partitions []
                partition int32
                current_leader_epoch int32 =-1
                leader_epoch int32
    """,
    response="""
        throttle_time_ms int32
        topics []
            topic string
            partitions []
                error_code int16
                partition int32
                leader_epoch int32 =-1
                end_offset int64 =-1
    """,
)

DELETE_RECORDS = Api(
    21,
    "DeleteRecords",
    "0-2",
    flexible=2,
    request="""
        topics []
            name string
            partitions []
                partition_index int32
                offset int64
        timeout_ms int32
    """,
    response="""
        throttle_time_ms int32
        topics []
            name string
            partitions []
                partition_index int32
                low_watermark int64 =-1
                error_code int16
    """,
)
