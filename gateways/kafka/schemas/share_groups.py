"""The APIs of share groups (KIP-932)."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

SHARE_GROUP_HEARTBEAT = Api(
    76,
    "ShareGroupHeartbeat",
    "1",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_id string
        member_id string
        member_epoch int32
        rack_id string?
        subscribed_topic_names []string?
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        member_id string?
        member_epoch int32
        heartbeat_interval_ms int32
        assignment {}?
            topic_partitions []
                topic_id uuid
                partitions []int32
    """,
)
SHARE_GROUP_DESCRIBE = Api(
    77,
    "ShareGroupDescribe",
    "1",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_ids []string
        include_authorized_operations bool
    """,
    response="""
        throttle_time_ms int32
        groups []
            error_code int16
            error_message string?
            group_id string
            group_state string
            group_epoch int32
            assignment_epoch int32
            assignor_name string
            members []
                member_id string
                rack_id string?
                member_epoch int32
                client_id string
                client_host string
                subscribed_topic_names []string
                assignment {}
                    topic_partitions []
                        topic_id uuid
                        topic_name string
                        partitions []int32
            authorized_operations int32 =-2147483648
    """,
)
SHARE_FETCH = Api(
    78,
    "ShareFetch",
    "1-2",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_id string?
        member_id string?
        share_session_epoch int32
        max_wait_ms int32
        min_bytes int32
        max_bytes int32 =2147483647
        max_records int32
        batch_size int32
        share_acquire_mode int8 2+
        is_renew_ack bool 2+
        topics []
            topic_id uuid
            partitions []
                partition_index int32
                acknowledgement_batches []
                    first_offset int64
                    last_offset int64
                    acknowledge_types []int8
        forgotten_topics_data []
            topic_id uuid
            partitions []int32
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        acquisition_lock_timeout_ms int32
        responses []
            topic_id uuid
            partitions []
                partition_index int32
                error_code int16
                error_message string?
                acknowledge_error_code int16
                acknowledge_error_message string?
                current_leader {}
                    leader_id int32
                    leader_epoch int32
                records records
                acquired_records []
                    first_offset int64
                    last_offset int64
                    delivery_count int16
        node_endpoints []
            node_id int32
            host string
            port int32
            rack string?
    """,
)
SHARE_ACKNOWLEDGE = Api(
    79,
    "ShareAcknowledge",
    "1-2",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_id string?
        member_id string?
        share_session_epoch int32
        is_renew_ack bool 2+
        topics []
            topic_id uuid
            partitions []
                partition_index int32
                acknowledgement_batches []
                    first_offset int64
                    last_offset int64
                    acknowledge_types []int8
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        acquisition_lock_timeout_ms int32 2+
        responses []
            topic_id uuid
            partitions []
                partition_index int32
                error_code int16
                error_message string?
                current_leader {}
                    leader_id int32
                    leader_epoch int32
        node_endpoints []
            node_id int32
            host string
            port int32
            rack string?
    """,
)
DESCRIBE_SHARE_GROUP_OFFSETS = Api(
    90,
    "DescribeShareGroupOffsets",
    "0-1",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        groups []
            group_id string
            topics []?
                topic_name string
                partitions []int32
    """,
    response="""
        throttle_time_ms int32
        groups []
            group_id string
            topics []
                topic_name string
                topic_id uuid
                partitions []
                    partition_index int32
                    start_offset int64
                    leader_epoch int32
                    lag int64 1+ =-1
                    error_code int16
                    error_message string?
            error_code int16
            error_message string?
    """,
)
ALTER_SHARE_GROUP_OFFSETS = Api(
    91,
    "AlterShareGroupOffsets",
    "0",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_id string
        topics []
            topic_name string
            partitions []
                partition_index int32
                start_offset int64
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        responses []
            topic_name string
            topic_id uuid
            partitions []
                partition_index int32
                error_code int16
                error_message string?
    """,
)
DELETE_SHARE_GROUP_OFFSETS = Api(
    92,
    "DeleteShareGroupOffsets",
    "0",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_id string
        topics []
            topic_name string
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        responses []
            topic_name string
            topic_id uuid
            error_code int16
            error_message string?
    """,
)
