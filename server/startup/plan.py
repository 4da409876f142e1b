"""Validates the broker's settings before anything starts, and derives its addresses from them.

"Peer" is the protocol between nodes. Without --insecure, a listener that other machines can reach must be
protected (`listeners`).
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from plait.config.settings import (
    Settings,
    SettingsError,
    http_address,
    parse_address,
    parse_nodes,
)
from plait.wire.addresses import PORT_MAX, join_address
from server.startup.admin_password import admin_password_hash
from server.startup.certificates import Certificate, client_certificate, peer_certificate
from server.startup.descriptors import (
    DescriptorBudget,
    descriptor_budget,
)
from server.startup.listeners import (
    check_exposure,
    http_listener,
    native_listener,
    peer_listener,
    resolve_host,
)
from server.startup.secret import NO_PREVIOUS, cluster_secret, previous_cluster_secret

WILDCARD_HOSTS = ("0.0.0.0", "::")
"""Wildcard hosts, which can be bound but not advertised."""

KAFKA_PORT = 9092
AMQP_PORT = 5672
SQS_PORT = 9324
REDIS_PORT = 6379
RABBITMQ_API_PORT = 15672
GATEWAY_RECORD_BYTES = 17 << 20
"""The default record size limit if any protocol besides the native one is enabled.

It allows RabbitMQ's 16 MiB for the body, and room for properties.
"""

Address = tuple[str, int]
HTTP = "http"
RABBITMQ_API = "rabbitmq_api"
OFFSET_SETTING = "shard_port_offset"
LISTENERS = (HTTP, RABBITMQ_API, OFFSET_SETTING, "native", "amqp", "kafka", "kafka_internal", "sqs", "redis")
"""The settings that choose a port. If binding fails, `OSError.filename` has the name of the setting to blame."""


@dataclass(frozen=True, slots=True)
class Addresses:
    """This node's listen and advertised addresses, and the peers it bootstraps with or joins."""

    native: Address
    native_advertised: Address | None
    """None if the node listens on a wildcard host and no advertised address is set."""
    peer: Address
    peer_advertised: Address | None
    http: Address | None
    """None if the HTTP listener is disabled."""
    standalone: bool
    """True without --initial and --join. Failing to bind the default HTTP port is then not fatal."""
    initial: Mapping[int, Address] | None
    """Peer addresses of the bootstrap nodes, by node ID."""
    node_id: int
    join: Sequence[Address]
    amqp: Address | None = None
    kafka: Mapping[str, tuple[Address, Address]] = field(default_factory=dict)
    """The listen and advertised address of each Kafka listener. An advertised port of 0 means the bound port."""
    sqs: Address | None = None
    redis: Address | None = None
    redis_advertised: Address = ("", 0)
    """Where Sentinel's clients are sent. A port of 0 means the bound port."""
    peer_optional: bool = False
    """Whether the broker starts even if it cannot bind the peer address."""
    rabbitmq_api: Address | None = None
    """If a host runs several processes (shards), only the first serves this and `http`."""

    @property
    def guarded(self) -> dict[str, Address]:
        """The listen addresses that give access to messages, and so need protection if they are exposed."""
        return self.clients | ({RABBITMQ_API: self.rabbitmq_api} if self.rabbitmq_api else {})

    @property
    def clients(self) -> dict[str, Address]:
        """The listen address of each enabled client protocol."""
        listeners = {"native": self.native, "amqp": self.amqp, "sqs": self.sqs, "redis": self.redis}
        listeners |= {name: listen for name, (listen, _) in self.kafka.items()}
        return {protocol: address for protocol, address in listeners.items() if address}


@dataclass(frozen=True, slots=True)
class StartupPlan:
    addresses: Addresses
    secret: bytes = field(repr=False)
    """The cluster secret. If empty, peers are not authenticated."""
    warnings: Sequence[str]
    """One warning for each exposed, unauthenticated listener."""
    descriptors: DescriptorBudget
    client_certificate: Certificate | None
    peer_certificate: Certificate | None
    admin_hash: str = field(default="", repr=False)
    """The hashes of the password in --admin-password-file, or "" without that flag."""
    has_gateway: bool = False
    """Whether the host serves another protocol than Plait's own."""
    previous_secret: bytes = field(default=b"", repr=False)
    """The cluster secret that a rotation replaces, if any."""
    verifies_peers: bool = False
    """Whether every peer must present a certificate."""
    is_secret_provisional: bool = False
    """Whether the host has just made `secret`, which it needs only if logins are on (peer_guard.py)."""


def plan_startup(settings: Settings) -> StartupPlan:
    """Validate the settings before anything starts. Raises SettingsError."""
    addresses = find_addresses(settings)
    secret = cluster_secret(settings)
    _check_distinct(addresses)
    client = client_certificate(settings)
    peer = peer_certificate(settings)
    peers_verified = peer is not None and settings.peer_tls_mode in (None, "require")
    tls = client is not None
    # With TLS, assume for now that clients must log in. Only the cluster knows whether it has users, so
    # `check_authentication` repeats the check once the node is open.
    authenticated = tls or bool(settings.admin_password_file)
    listeners = [native_listener(address, tls, authenticated, name) for name, address in addresses.guarded.items()]
    makes_secret = addresses.standalone and bool(settings.admin_password_file)
    listeners.append(peer_listener(addresses.peer, bool(secret) or peers_verified or makes_secret))
    if addresses.http is not None:
        listeners.append(http_listener(addresses.http, tls, settings.console))
    warnings = check_exposure(listeners, settings.insecure, resolve_host)
    if settings.previous_cluster_secret_file == NO_PREVIOUS and not peers_verified:
        warnings.append(
            "nodes without the cluster secret are admitted; once every node has it, restart each without "
            "--previous-cluster-secret-file"
        )
    return StartupPlan(
        addresses,
        secret,
        warnings,
        descriptor_budget(),
        client,
        peer,
        admin_password_hash(settings),
        has_gateway=len(addresses.clients) > 1,  # the native listener is always one of them
        previous_secret=previous_cluster_secret(settings),
        verifies_peers=peers_verified,
    )


def _check_distinct(addresses: Addresses) -> None:
    """Raise SettingsError if two client listeners, or one and the HTTP listener, have the same address."""
    owners: dict[Address, str] = {}
    for name, address in {**addresses.guarded, HTTP: addresses.http}.items():
        if address is None or address[1] == 0:  # port 0 picks a free port
            continue
        other = owners.setdefault(address, name)
        if other != name:
            flags = " and ".join(f"--{setting.replace('_', '-')}" for setting in (other, name))
            raise SettingsError(f"{flags} both use {join_address(*address)}; give one of them another address")


def check_authentication(settings: Settings, plan: StartupPlan, has_users: bool) -> None:
    """Finish the exposure check of a client port with TLS, before it opens. Raises SettingsError."""
    import structlog

    if plan.client_certificate is not None:
        requires_certificates = bool(settings.tls_client_ca) and settings.tls_client_auth != "optional"
        authenticated = has_users or requires_certificates
        clients = plan.addresses.guarded.items()
        listeners = [
            native_listener(address, tls=True, authenticated=authenticated, setting=name)
            for name, address in clients
        ]
        for warning in check_exposure(listeners, settings.insecure, resolve_host):
            structlog.get_logger("plait.serve").warning("not guarded", why=warning)


def find_addresses(settings: Settings) -> Addresses:
    """Parse the address settings and fill in defaults. Raises SettingsError."""
    native = _parse_address("native", settings.native)
    native_advertised = _advertised_address("advertise_native", settings.advertise_native, native)
    peer = _parse_address("peer", settings.peer) if settings.peer else _default_peer_address(native)
    peer_advertised = _advertised_address("advertise_peer", settings.advertise_peer, peer)
    initial = _parse_nodes("initial", settings.initial)
    join = _parse_nodes("join", settings.join)
    if initial and join:
        raise SettingsError(
            "settings initial and join are both set; use initial to bootstrap a cluster or join to enter one"
        )
    # Other nodes cannot connect to a wildcard host (None), or to a port that is chosen at random (0).
    if (initial or join) and (peer_advertised is None or peer_advertised[1] == 0):
        raise SettingsError("setting advertise_peer: required; give the HOST:PORT that other nodes can connect to")
    node_id = 1
    if peer_advertised in initial:
        node_id = initial.index(peer_advertised) + 1
    elif initial:  # a node that is not among the initial ones joins them
        join = initial
        initial = []
    standalone = not initial and not join
    has_peers = not standalone or bool(settings.advertise_peer)
    known_peer = peer_advertised if has_peers else None
    native_host, _ = native

    def listen_address(setting: str, text: str, usual_port: int) -> Address | None:
        default = (native_host, usual_port) if settings.all_protocols else None
        return _protocol_address(setting, text, default)

    redis = listen_address("redis", settings.redis, REDIS_PORT)
    return Addresses(
        native=native,
        native_advertised=native_advertised,
        peer=peer,
        peer_advertised=peer_advertised,
        http=_http(settings.http, native),
        standalone=standalone,
        initial=dict(enumerate(initial, start=1)) if initial else None,
        node_id=node_id,
        join=join,
        amqp=listen_address("amqp", settings.amqp, AMQP_PORT),
        kafka=_kafka_addresses(settings, native_host, known_peer),
        sqs=listen_address("sqs", settings.sqs, SQS_PORT),
        redis=redis,
        redis_advertised=_redis_advertised(settings, redis, native_advertised, known_peer),
        peer_optional=standalone and not settings.peer,
        rabbitmq_api=listen_address(RABBITMQ_API, settings.rabbitmq_api, RABBITMQ_API_PORT),
    )


def _kafka_addresses(
    settings: Settings, native_host: str, peer: Address | None
) -> dict[str, tuple[Address, Address]]:
    """Parse the Kafka listeners. One on a wildcard host advertises the host of `peer`, or the machine's name."""
    usual = (native_host, KAFKA_PORT) if settings.all_protocols else None
    listeners = {}
    for name, text, default, advertise in (
        ("kafka", settings.kafka, usual, settings.advertise_kafka),
        ("kafka_internal", settings.kafka_internal, None, ""),
    ):
        if listen := _protocol_address(name, text, default):
            advertised = _advertised_address("advertise_kafka", advertise, listen)
            if advertised is None:
                advertised = (_own_host(peer), 0)  # 0 stands for the port that is bound later
            listeners[name] = (listen, advertised)
    return listeners


def _redis_advertised(
    settings: Settings, listen: Address | None, native: Address | None, peer: Address | None
) -> Address:
    """By default, use the host at which native clients reach the node, because the certificate has that name."""
    if listen is None:
        return "", 0
    if settings.advertise_redis:
        return _advertised_address("advertise_redis", settings.advertise_redis, listen) or listen
    host, _ = listen
    native_host, _ = _parse_address("native", settings.native)
    if native is not None and settings.advertise_native and host in (native_host, *WILDCARD_HOSTS):
        return native[0], 0
    return _own_host(peer) if host in WILDCARD_HOSTS else host, 0


def _own_host(peer: Address | None) -> str:
    return peer[0] if peer else os.uname().nodename


def _protocol_address(setting: str, text: str, default: Address | None) -> Address | None:
    if text == "off":
        return None
    return _parse_address(setting, text) if text else default


def _parse_address(setting: str, text: str) -> Address:
    try:
        return parse_address(text)
    except SettingsError as error:
        raise SettingsError(f"setting {setting}: {error}") from None


def _http(text: str, native: Address) -> Address | None:
    try:
        return http_address(text, native)
    except SettingsError as error:
        raise SettingsError(f"setting http: {error}") from None


def _parse_nodes(setting: str, text: str) -> list[Address]:
    try:
        return parse_nodes(text) if text else []
    except SettingsError as error:
        raise SettingsError(f"setting {setting}: {error}") from None


def _advertised_address(setting: str, text: str, listen: Address) -> Address | None:
    if text:
        host, port = _parse_address(setting, text)
        if host in WILDCARD_HOSTS or port == 0:
            raise SettingsError(f"setting {setting}: cannot advertise {text}; give a reachable host and port")
        return host, port
    listen_host, _ = listen
    return None if listen_host in WILDCARD_HOSTS else listen


def _default_peer_address(native: Address) -> Address:
    """Return the default peer address: the native host and the next port."""
    host, port = native
    if 0 < port < PORT_MAX:
        return host, port + 1
    return host, 0  # any free port
