"""Transactions and their administration. Version 5 of EndTxn and TxnOffsetCommit is transaction protocol 2.

A field is `NAME TYPE [VERSIONS] [=DEFAULT]`. `?` marks a nullable type, and `[]` an array; see `kafka/schema.py`.

An `Api` begins with its key, name and supported versions. `flexible` is the first version with tagged fields, and
`scope` says what the request acts on, which decides the error codes of its failures.
"""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

ADD_PARTITIONS_TO_TXN = Api(
    24,
    "AddPartitionsToTxn",
    "0-3",
    flexible=3,
    scope=Scope.TRANSACTION,
    request="""
        v3_and_below_transactional_id string
        v3_and_below_producer_id int64
        v3_and_below_producer_epoch int16
        v3_and_below_topics []
            name string
            partitions []int32
    """,
    response="""
        throttle_time_ms int32
        results_by_topic_v3_and_below []
            name string
            results_by_partition []
                partition_index int32
                partition_error_code int16
    """,
)
ADD_OFFSETS_TO_TXN = Api(
    25,
    "AddOffsetsToTxn",
    "0-4",
    flexible=3,
    scope=Scope.TRANSACTION,
    request="""
        transactional_id string
        producer_id int64
        producer_epoch int16
        group_id string
    """,
    response="""
        throttle_time_ms int32
        error_code int16
    """,
)
END_TXN = Api(
    26,
    "EndTxn",
    "0-5",
    flexible=3,
    scope=Scope.TRANSACTION,
    request="""
        transactional_id string
        producer_id int64
        producer_epoch int16
        committed bool
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        producer_id int64 5+ =-1
        producer_epoch int16 5+ =-1
    """,
)
TXN_OFFSET_COMMIT = Api(
    28,
    "TxnOffsetCommit",
    "0-5",
    flexible=3,
    scope=Scope.TRANSACTION,
    request="""
        transactional_id string
        group_id string
        producer_id int64
        producer_epoch int16
        generation_id int32 3+ =-1
        member_id string 3+
        group_instance_id string? 3+
        topics []
            name string
            partitions []
                partition_index int32
                committed_offset int64
                committed_leader_epoch int32 2+ =-1
                committed_metadata string?
    """,
    response="""
        throttle_time_ms int32
        topics []
            name string
            partitions []
                partition_index int32
                error_code int16
    """,
)
DESCRIBE_PRODUCERS = Api(
    61,
    "DescribeProducers",
    "0",
    flexible=0,
    request="""
        topics []
            name string
            partition_indexes []int32
    """,
    response="""
        throttle_time_ms int32
        topics []
            name string
            partitions []
                partition_index int32
                error_code int16
                error_message string?
                active_producers []
                    producer_id int64
                    producer_epoch int32
                    last_sequence int32 =-1
                    last_timestamp int64 =-1
                    coordinator_epoch int32
                    current_txn_start_offset int64 =-1
    """,
)
DESCRIBE_TRANSACTIONS = Api(
    65,
    "DescribeTransactions",
    "0",
    flexible=0,
    scope=Scope.TRANSACTION,
    request="transactional_ids []string",
    response="""
        throttle_time_ms int32
        transaction_states []
            error_code int16
            transactional_id string
            transaction_state string
            transaction_timeout_ms int32
            transaction_start_time_ms int64
            producer_id int64
            producer_epoch int16
            topics []
                topic string
                partitions []int32
    """,
)
LIST_TRANSACTIONS = Api(
    66,
    "ListTransactions",
    "0-1",
    flexible=0,
    scope=Scope.TRANSACTION,
    request="""
        state_filters []string
        producer_id_filters []int64
        duration_filter int64 1+ =-1
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        unknown_state_filters []string
        transaction_states []
            transactional_id string
            producer_id int64
            transaction_state string
    """,
)

WRITE_TXN_MARKERS = Api(
    27,
    "WriteTxnMarkers",
    "1",
    flexible=1,
    scope=Scope.CLUSTER,
    request="""
        markers []
            producer_id int64
            producer_epoch int16
            transaction_result bool
            topics []
                name string
                partition_indexes []int32
            coordinator_epoch int32
    """,
    response="""
        markers []
            producer_id int64
            topics []
                name string
                partitions []
                    partition_index int32
                    error_code int16
    """,
)
