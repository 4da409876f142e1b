"""DescribeQuorum."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

_REPLICA = """
                    replica_id int32
                    replica_directory_id uuid 2+
                    log_end_offset int64
                    last_fetch_timestamp int64 1+ =-1
                    last_caught_up_timestamp int64 1+ =-1
"""

DESCRIBE_QUORUM = Api(
    55,
    "DescribeQuorum",
    "0-2",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        topics []
            topic_name string
            partitions []
                partition_index int32
    """,
    response=f"""
        error_code int16
        error_message string? 2+
        topics []
            topic_name string
            partitions []
                partition_index int32
                error_code int16
                error_message string? 2+
                leader_id int32
                leader_epoch int32
                high_watermark int64
                current_voters []{_REPLICA}
                observers []{_REPLICA}
        nodes [] 2+
            node_id int32
            listeners []
                name string
                host string
                port uint16
    """,
)
