"""Keeps strangers off the peer port of a broker that requires logins, and keeps those logins on.

Nodes trust each other fully. So the rule is: a node that requires logins serves no client unless its peers must
prove a cluster secret or a certificate. The one exception is explicit: --previous-cluster-secret-file none.

A host that is its cluster's only one needs no setting for that. It makes a secret, which its shards share, and
keeps it in its data directory. Whether logins are on may be known only once the catalogue is open, so until then
the secret is *provisional*: nobody without it gets in. It is dropped if logins turn out to be off.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import structlog

from node.metadata.identity import read_identity
from node.node import Node
from plait.config.settings import Settings, SettingsError
from plait.wire.errors import PlaitError
from replication.peers.auth import GENERATED_PREFIX, NO_SECRET
from replication.runtime.real import RealDisk
from server.shards.count import has_joined, joined_shards, shard_folder
from server.startup.plan import StartupPlan
from server.startup.secret import read_secret

SECRET_FILE = "cluster-secret"
"""The file in the data directory with the secret that the host has made."""
LOGINS_FILE = "logins-required"
"""Marks a data directory whose cluster has required logins, in case `plait recover` finds its catalogue lost."""
NEEDS_SECRET = (
    "this cluster requires logins, so its nodes need a cluster secret, or anyone who reaches a peer port could "
    "act as an administrator: give every node the same --cluster-secret-file. To join a single node, use a copy "
    f"of the file {SECRET_FILE} in its data directory. While other nodes still run without a secret, also pass "
    "--previous-cluster-secret-file none"
)
PUBLIC_SECRET = b"only for trying things out"
"""The default of docker-compose.yml, which guards nothing."""

_logger = structlog.get_logger("plait.serve")


def with_own_secret(settings: Settings, plan: StartupPlan) -> StartupPlan:
    """Give a host without a configured secret its own, if it has one or may make one. Raises SettingsError."""
    if plan.secret:
        if settings.admin_password_file:
            _require_guard(plan)
        return plan
    path = os.path.join(settings.data, SECRET_FILE)
    if os.path.exists(path):
        return replace(plan, secret=read_secret(path))
    if plan.verifies_peers:
        return plan
    if plan.addresses.standalone and not _knows_other_hosts(settings.data):
        secret = f"{GENERATED_PREFIX}{secrets.token_hex(32)}".encode()
        return replace(plan, secret=secret, previous_secret=NO_SECRET, is_secret_provisional=True)
    if settings.admin_password_file:
        raise SettingsError(NEEDS_SECRET)
    return plan


def guard_open_node(settings: Settings, plan: StartupPlan, node: Node, is_first_shard: bool) -> None:
    """Apply the rule, now that it is known whether logins are required. Raises SettingsError."""
    has_logins = node.broker.auth.required
    if plan.is_secret_provisional:
        node.peers.settle_key(is_required=has_logins)
    marker = Path(settings.data, LOGINS_FILE)
    if not has_logins:
        if marker.exists():
            raise SettingsError(
                "this data directory required logins, but its cluster has no record of that, as after the loss of "
                f"its catalogue: start with --admin-password-file, or delete {marker} to let everyone in"
            )
        return
    _require_guard(plan)
    if not is_first_shard:
        return
    if node.broker.auth.accounts.enabled:
        with suppress(OSError):  # a full disk must not prevent the start
            marker.touch()
    path = os.path.join(settings.data, SECRET_FILE)
    if plan.is_secret_provisional and not os.path.exists(path):
        hosts = set(node.metadata.catalogue.hosts_by_node().values())
        if len(hosts) > 1:  # the stored addresses were out of date, and those hosts cannot have the new secret
            raise SettingsError(NEEDS_SECRET)
        _keep_secret(path, plan.secret)


def _require_guard(plan: StartupPlan) -> None:
    if plan.verifies_peers:
        return
    if not plan.secret:
        raise SettingsError(NEEDS_SECRET)
    if plan.secret == PUBLIC_SECRET:
        raise SettingsError(
            "this cluster requires logins, and its cluster secret is the public default of docker-compose.yml; "
            "set PLAIT_CLUSTER_SECRET to the output of: openssl rand -base64 32"
        )


def _knows_other_hosts(data: str) -> bool:
    """An unreadable identity counts as none, because the node then reports it and does not start."""
    own = set()
    known: set[int] = set()
    for number in (0, *joined_shards(data)):
        with suppress(OSError, PlaitError):
            identity = read_identity(RealDisk(shard_folder(data, number))) if has_joined(data, number) else None
            if identity is not None:
                own.add(identity.node_id)
                known.update(identity.addresses)
    return not known.issubset(own)


def _keep_secret(path: str, secret: bytes) -> None:
    temporary = f"{path}.tmp"
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(secret + b"\n")
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, path)
        RealDisk(os.path.dirname(path)).sync_folder("")
    except OSError as error:  # a full disk must not prevent the start, and the port is guarded without the file
        _logger.warning("no node can join this one until its next start", file=path, why=error.strerror)
