"""DescribeAcls, CreateAcls and DeleteAcls."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

DESCRIBE_ACLS = Api(
    29,
    "DescribeAcls",
    "1-3",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        resource_type_filter int8
        resource_name_filter string?
        pattern_type_filter int8 =3
        principal_filter string?
        host_filter string?
        operation int8
        permission_type int8
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        error_message string?
        resources []
            resource_type int8
            resource_name string
            pattern_type int8 =3
            acls []
                principal string
                host string
                operation int8
                permission_type int8
    """,
)

CREATE_ACLS = Api(
    30,
    "CreateAcls",
    "1-3",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        creations []
            resource_type int8
            resource_name string
            resource_pattern_type int8 =3
            principal string
            host string
            operation int8
            permission_type int8
    """,
    response="""
        throttle_time_ms int32
        results []
            error_code int16
            error_message string?
    """,
)

DELETE_ACLS = Api(
    31,
    "DeleteAcls",
    "1-3",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        filters []
            resource_type_filter int8
            resource_name_filter string?
            pattern_type_filter int8 =3
            principal_filter string?
            host_filter string?
            operation int8
            permission_type int8
    """,
    response="""
        throttle_time_ms int32
        filter_results []
            error_code int16
            error_message string?
            matching_acls []
                error_code int16
                error_message string?
                resource_type int8
                resource_name string
                pattern_type int8 =3
                principal string
                host string
                operation int8
                permission_type int8
    """,
)
