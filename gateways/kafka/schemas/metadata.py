"""Metadata, DescribeTopicPartitions, FindCoordinator, DescribeCluster and ElectLeaders."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

METADATA = Api(
    3,
    "Metadata",
    "0-13",
    flexible=9,
    request="""
        topics [] null=1+
            topic_id uuid 10+
            name string null=10+
        allow_auto_topic_creation bool 4+ =true
        include_cluster_authorized_operations bool 8-10
        include_topic_authorized_operations bool 8+
    """,
    response="""
        throttle_time_ms int32 3+
        brokers []
            node_id int32
            host string
            port int32
            rack string? 1+
        cluster_id string? 2+
        controller_id int32 1+ =-1
        topics []
            error_code int16
            name string null=12+
            topic_id uuid 10+
            is_internal bool 1+
            partitions []
                error_code int16
                partition_index int32
                leader_id int32
                leader_epoch int32 7+ =-1
                replica_nodes []int32
                isr_nodes []int32
                offline_replicas []int32 5+
            topic_authorized_operations int32 8+ =-2147483648
        cluster_authorized_operations int32 8-10 =-2147483648
        error_code int16 13+
    """,
)

DESCRIBE_TOPIC_PARTITIONS = Api(
    75,
    "DescribeTopicPartitions",
    "0",
    flexible=0,
    scope=Scope.ADMIN,
    request="""
        topics []
            name string
        response_partition_limit int32 =2000
        cursor {}?
            topic_name string
            partition_index int32
    """,
    response="""
        throttle_time_ms int32
        topics []
            error_code int16
            name string?
            topic_id uuid
            is_internal bool
            partitions []
                error_code int16
                partition_index int32
                leader_id int32
                leader_epoch int32 =-1
                replica_nodes []int32
                isr_nodes []int32
                eligible_leader_replicas []int32?
                last_known_elr []int32?
                offline_replicas []int32
            topic_authorized_operations int32 =-2147483648
        next_cursor {}?
            topic_name string
            partition_index int32
    """,
)

FIND_COORDINATOR = Api(
    10,
    "FindCoordinator",
    "0-6",
    flexible=3,
    scope=Scope.GROUP,
    request="""
        key string 0-3
        key_type int8 1+
        coordinator_keys []string 4+
    """,
    response="""
        throttle_time_ms int32 1+
        error_code int16 0-3
        error_message string? 1-3
        node_id int32 0-3
        host string 0-3
        port int32 0-3
        coordinators [] 4+
            key string
            node_id int32
            host string
            port int32
            error_code int16
            error_message string?
    """,
)

DESCRIBE_CLUSTER = Api(
    60,
    "DescribeCluster",
    "0-2",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        include_cluster_authorized_operations bool
        endpoint_type int8 1+ =1
        include_fenced_brokers bool 2+
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        endpoint_type int8 1+ =1
        cluster_id string
        controller_id int32 =-1
        brokers []
            broker_id int32
            host string
            port int32
            rack string?
            is_fenced bool 2+
        cluster_authorized_operations int32 =-2147483648
    """,
)

ELECT_LEADERS = Api(
    43,
    "ElectLeaders",
    "0-2",
    flexible=2,
    scope=Scope.ADMIN,
    request="""
        election_type int8 1+
        topic_partitions []?
            topic string
            partitions []int32
        timeout_ms int32 =60000
    """,
    response="""
        throttle_time_ms int32
        error_code int16 1+
        replica_election_results []
            topic string
            partition_result []
                partition_id int32
                error_code int16
                error_message string?
    """,
)
