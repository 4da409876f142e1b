"""ListConfigResources, DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

LIST_CONFIG_RESOURCES = Api(
    74,
    "ListConfigResources",
    "0-1",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        resource_types []int8 1+
    """,
    response="""
        throttle_time_ms int32
        error_code int16
        config_resources []
            resource_name string
            resource_type int8 1+ =16
    """,
)

DESCRIBE_CONFIGS = Api(
    32,
    "DescribeConfigs",
    "1-4",
    flexible=4,
    scope=Scope.ADMIN,
    request="""
        resources []
            resource_type int8
            resource_name string
            configuration_keys []string?
        include_synonyms bool
        include_documentation bool 3+
    """,
    response="""
        throttle_time_ms int32
        results []
            error_code int16
            error_message string?
            resource_type int8
            resource_name string
            configs []
                name string
                value string?
                read_only bool
                config_source int8 =-1
                is_sensitive bool
                synonyms []
                    name string
                    value string?
                    source int8
                config_type int8 3+
                documentation string? 3+
    """,
)

_ALTERED = """
    throttle_time_ms int32
    responses []
        error_code int16
        error_message string?
        resource_type int8
        resource_name string
"""

ALTER_CONFIGS = Api(
    33,
    "AlterConfigs",
    "0-2",
    flexible=2,
    scope=Scope.ADMIN,
    request="""
        resources []
            resource_type int8
            resource_name string
            configs []
                name string
                value string?
        validate_only bool
    """,
    response=_ALTERED,
)

INCREMENTAL_ALTER_CONFIGS = Api(
    44,
    "IncrementalAlterConfigs",
    "0-1",
    flexible=1,
    scope=Scope.ADMIN,
    request="""
        resources []
            resource_type int8
            resource_name string
            configs []
                name string
                config_operation int8
                value string?
        validate_only bool
    """,
    response=_ALTERED,
)
