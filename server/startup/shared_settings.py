"""What all nodes of a cluster should have in common. The status names the nodes that differ.

That is every setting, unless it is listed here. So a new setting is compared until someone decides otherwise.
"""

from __future__ import annotations

from hashlib import sha256

from plait.config.settings import Settings, fields
from plait.config.values import format_size
from server.startup.plan import StartupPlan

_OWN_SETTINGS = frozenset(
    {"name", "data", "ready_file", "shards", "shard_port_offset", "storage", "log", "connections_max"}
    | {"native", "peer", "http", "http_hosts", "console", "rabbitmq_api", "insecure"}
    | {"advertise_native", "advertise_peer", "advertise_kafka", "advertise_redis"}
    | {"initial", "join", "coordinators", "admin_password_file", "reset_admin_password"}
    | {"cluster_secret", "cluster_secret_file", "tls_key", "peer_tls_key", "peer_tls_ca", "testing_definitions"}
)
"""Each node may have its own value, or a difference already keeps the node out of the cluster."""
_SET_OR_NOT = frozenset({"rack", "tls_cert", "tls_client_ca", "peer_tls_cert", "previous_cluster_secret_file"})
"""Either all nodes or none should have a value."""
_COMPARED_BY_EFFECT = frozenset(
    {"all_protocols", "amqp", "kafka", "kafka_internal", "redis", "sqs", "max_record_bytes", "archive_key_file"}
    | {"tls_client_auth", "peer_tls_mode"}
)
UNSET = "unset"
FIXES = {
    "listeners": "give every node the same --all-protocols, or the same listeners",
    "--max-record-bytes": "make that the same on every node. Its default depends on the listeners",
    "--rack": "give every node its rack, or none",
    "--previous-cluster-secret-file": "go on with the rotation of the cluster secret, once all fingerprints agree",
    "fingerprint of the archive key": "give every node the same --archive-key-file, and restart those that change",
}
"""For the differences that need more than "make that the same"."""


def shared_settings(settings: Settings, plan: StartupPlan, record_bytes: int) -> dict[str, str]:
    shared = {
        "listeners": "+".join(sorted(plan.addresses.clients)),
        "--max-record-bytes": format_size(record_bytes),
    }
    if settings.tls_client_ca:
        shared["--tls-client-auth"] = settings.tls_client_auth or "required"
    if settings.peer_tls_cert:
        shared["--peer-tls-mode"] = settings.peer_tls_mode or "require"
    if settings.archive:
        shared["fingerprint of the archive key"] = _fingerprint_of_key(settings.archive_key_file)
    for field in fields():
        name = field.path[0]
        if name in _OWN_SETTINGS or name in _COMPARED_BY_EFFECT:
            continue
        assert not field.secret, "the status must not show a secret"
        value = getattr(settings, name)
        if value is None or value == "":
            shared[field.flag] = UNSET
        else:
            shared[field.flag] = "set" if name in _SET_OR_NOT else str(value).rstrip("/")
    return shared


def _fingerprint_of_key(file: str) -> str:
    from plait.tools.backup.archive.location import read_key

    key = read_key(file)
    return sha256(b"status" + key).hexdigest()[:8] if key else UNSET
