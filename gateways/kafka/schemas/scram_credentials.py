"""DescribeUserScramCredentials and AlterUserScramCredentials."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

DESCRIBE_USER_SCRAM_CREDENTIALS = Api(
    50,
    "DescribeUserScramCredentials",
    "0",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        users []?
            name string
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        results []
            user string
            error_code int16
            error_message string?
            credential_infos []
                mechanism int8
                iterations int32
    """,
)

ALTER_USER_SCRAM_CREDENTIALS = Api(
    51,
    "AlterUserScramCredentials",
    "0",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        deletions []
            name string
            mechanism int8
        upsertions []
            name string
            mechanism int8
            iterations int32
            salt bytes
            salted_password bytes
    """,
    response="""
        throttle_time_ms int32
        results []
            user string
            error_code int16
            error_message string?
    """,
)
