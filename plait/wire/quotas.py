"""The names of quotas, which clients and the broker share. See docs/operations/quotas.md."""

from plait.wire.errors import LimitReached

USER = "user"
NAMESPACE = "namespace"
KINDS = (USER, NAMESPACE)

PUBLISH_RATE = "publish_bytes_per_s"
CONSUME_RATE = "consume_bytes_per_s"
CONNECTIONS = "connections"
QUEUES = "queues"
STORED_BYTES = "stored_bytes"
QUOTAS = (PUBLISH_RATE, CONSUME_RATE, CONNECTIONS, QUEUES, STORED_BYTES)


def quota_reason(kind: str, quota: str) -> str:
    """Return the `reason` of a quota's LimitReached error, which is also its name in the metrics."""
    return f"{kind}_quota_{quota}"


def quota_of(error: Exception | None) -> str:
    """Return the quota that refused a request, or an empty string."""
    if not isinstance(error, LimitReached):
        return ""
    _, _, quota = error.reason.partition("_quota_")
    return quota


_LASTING_LIMITS = frozenset(
    {
        "topics",
        "partitions",
        "subscriptions",
        "exchanges",
        "bindings",
        "virtual_hosts",
        "users",
        "issuers",
        "access_keys",
        "permissions",
        "quotas",
        "policies",
        "owners",
    }
)


def is_lasting_limit(error: Exception) -> bool:
    """Return whether a limit holds until a resource is deleted, so that a retry cannot succeed."""
    return isinstance(error, LimitReached) and (error.reason in _LASTING_LIMITS or bool(quota_of(error)))
