"""Produce and InitProducerId."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

# Versions 0 to 2 carry record formats that are refused. They are advertised, as Kafka 4 does, because older
# librdkafka releases otherwise turn compression off.
PRODUCE = Api(
    0,
    "Produce",
    "0-13",
    flexible=9,
    pipelined=True,
    request="""
        transactional_id string? 3+
        acks int16
        timeout_ms int32
        topic_data []
            name string 0-12
            topic_id uuid 13+
            partition_data []
                index int32
                records records?
    """,
    response="""
        responses []
            name string 0-12
            topic_id uuid 13+
            partition_responses []
                index int32
                error_code int16
                base_offset int64 =-1
                log_append_time_ms int64 2+ =-1
                log_start_offset int64 5+ =-1
                record_errors [] 8+
                    batch_index int32
                    batch_index_error_message string?
                error_message string? 8+
                current_leader {} 10+ tag=0
                    leader_id int32 =-1
                    leader_epoch int32 =-1
        throttle_time_ms int32 1+
        node_endpoints [] 10+ tag=0
            node_id int32
            host string
            port int32
            rack string?
    """,
)

INIT_PRODUCER_ID = Api(
    22,
    "InitProducerId",
    "0-5",
    flexible=2,
    scope=Scope.TRANSACTION,
    request="""
        transactional_id string?
        transaction_timeout_ms int32
        producer_id int64 3+ =-1
        producer_epoch int16 3+ =-1
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        producer_id int64 =-1
        producer_epoch int16 =-1
    """,
)
