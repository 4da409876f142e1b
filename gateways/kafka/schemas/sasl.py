"""SaslHandshake and SaslAuthenticate."""

from gateways.kafka.errors import Scope
from gateways.kafka.schema import Api

SASL_HANDSHAKE = Api(
    17,
    "SaslHandshake",
    "0-1",
    flexible=None,
    scope=Scope.CLUSTER,
    request="mechanism string",
    response="""
        error_code int16
        mechanisms []string
    """,
)

SASL_AUTHENTICATE = Api(
    36,
    "SaslAuthenticate",
    "0-2",
    flexible=2,
    scope=Scope.CLUSTER,
    request="auth_bytes bytes",
    response="""
        error_code int16
        error_message string?
        auth_bytes bytes
        session_lifetime_ms int64 1+
    """,
)
