"""The APIs of features that Plait lacks, in the versions that Kafka's tools need."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

_ERROR = """
        throttle_time_ms int32
        error_code int16
        error_message string?
"""

UPDATE_FEATURES = Api(
    57,
    "UpdateFeatures",
    "0-2",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        timeout_ms int32 =60000
        feature_updates []
            feature string
            max_version_level int16
            allow_downgrade bool 0
            upgrade_type int8 1+ =1
        validate_only bool 1+
    """,
    response=f"""{_ERROR}
        results [] 0-1
            feature string
            error_code int16
            error_message string?
    """,
)

UNREGISTER_BROKER = Api(
    64, "UnregisterBroker", "0", flexible=0, scope=Scope.CLUSTER, request="broker_id int32", response=_ERROR
)

ADD_RAFT_VOTER = Api(
    80,
    "AddRaftVoter",
    "0",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        cluster_id string?
        timeout_ms int32
        voter_id int32
        voter_directory_id uuid
        listeners []
            name string
            host string
            port uint16
    """,
    response=_ERROR,
)

REMOVE_RAFT_VOTER = Api(
    81,
    "RemoveRaftVoter",
    "0",
    flexible=0,
    scope=Scope.CLUSTER,
    request="""
        cluster_id string?
        voter_id int32
        voter_directory_id uuid
    """,
    response=_ERROR,
)

_TOKEN = """
            principal_type string
            principal_name string
            token_requester_principal_type string 3+
            token_requester_principal_name string 3+
            issue_timestamp_ms int64
            expiry_timestamp_ms int64
            max_timestamp_ms int64
            token_id string
            hmac bytes
"""
_EXPIRY = """
        error_code int16
        expiry_timestamp_ms int64
        throttle_time_ms int32
"""

CREATE_DELEGATION_TOKEN = Api(
    38,
    "CreateDelegationToken",
    "1-3",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        owner_principal_type string? 3+
        owner_principal_name string? 3+
        renewers []
            principal_type string
            principal_name string
        max_lifetime_ms int64
    """,
    response=f"""
            error_code int16
            {_TOKEN}
            throttle_time_ms int32
    """,
)

RENEW_DELEGATION_TOKEN = Api(
    39,
    "RenewDelegationToken",
    "1-2",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        hmac bytes
        renew_period_ms int64
    """,
    response=_EXPIRY,
)

EXPIRE_DELEGATION_TOKEN = Api(
    40,
    "ExpireDelegationToken",
    "1-2",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        hmac bytes
        expiry_time_period_ms int64
    """,
    response=_EXPIRY,
)

DESCRIBE_DELEGATION_TOKEN = Api(
    41,
    "DescribeDelegationToken",
    "1-3",
    flexible=2,
    scope=Scope.CLUSTER,
    request="""
        owners []?
            principal_type string
            principal_name string
    """,
    response=f"""
        error_code int16
        tokens []
            {_TOKEN}
            renewers []
                principal_type string
                principal_name string
        throttle_time_ms int32
    """,
)

_TOPIC = """
                        name string
                        partitions int32
                        replication_factor int16
                        topic_configs []
                            key string
                            value string
"""
_OFFSET = """
                    subtopology_id string
                    partition int32
                    offset int64
"""
_ASSIGNMENT = "".join(
    f"""
                    {kind}_tasks []
                        subtopology_id string
                        partitions []int32
    """
    for kind in ("active", "standby", "warmup")
)

STREAMS_GROUP_DESCRIBE = Api(
    89,
    "StreamsGroupDescribe",
    "0",
    flexible=0,
    scope=Scope.GROUP,
    request="""
        group_ids []string
        include_authorized_operations bool
    """,
    response=f"""
        throttle_time_ms int32
        groups []
            error_code int16
            error_message string?
            group_id string
            group_state string
            group_epoch int32
            assignment_epoch int32
            topology {{}}?
                epoch int32
                subtopologies []?
                    subtopology_id string
                    source_topics []string
                    repartition_sink_topics []string
                    state_changelog_topics [] {_TOPIC}
                    repartition_source_topics [] {_TOPIC}
            members []
                member_id string
                member_epoch int32
                instance_id string?
                rack_id string?
                client_id string
                client_host string
                topology_epoch int32
                process_id string
                user_endpoint {{}}?
                    host string
                    port uint16
                client_tags []
                    key string
                    value string
                task_offsets [] {_OFFSET}
                task_end_offsets [] {_OFFSET}
                assignment {{}} {_ASSIGNMENT}
                target_assignment {{}} {_ASSIGNMENT}
                is_classic bool
            authorized_operations int32 =-2147483648
    """,
)
