"""DescribeClientQuotas and AlterClientQuotas."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

DESCRIBE_CLIENT_QUOTAS = Api(
    48,
    "DescribeClientQuotas",
    "0-1",
    flexible=1,
    scope=Scope.CLUSTER,
    request="""
        components []
            entity_type string
            match_type int8
            match string?
        strict bool
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        entries []?
            entity []
                entity_type string
                entity_name string?
            values []
                key string
                value float64
    """,
)

ALTER_CLIENT_QUOTAS = Api(
    49,
    "AlterClientQuotas",
    "0-1",
    flexible=1,
    scope=Scope.CLUSTER,
    request="""
        entries []
            entity []
                entity_type string
                entity_name string?
            ops []
                key string
                value float64
                remove bool
        validate_only bool
    """,
    response="""
        throttle_time_ms int32
        entries []
            error_code int16
            error_message string?
            entity []
                entity_type string
                entity_name string?
    """,
)
