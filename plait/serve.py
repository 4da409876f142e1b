"""Startup and graceful shutdown of the broker process.

Startup configures the process, starts HTTP, opens the node, starts the gateways and writes the ready file.
Shutdown transfers leaderships, then stops the gateways, the node and HTTP.

The server packages are in plait/_server when installed and in the repository root in a checkout. Only the broker
process adds that directory to `sys.path`.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

from plait.config import exit_codes
from plait.config.admin_password import admin_password_hash
from plait.config.certificates import Certificate, client_certificate, peer_certificate
from plait.config.descriptors import (
    DescriptorBudget,
    descriptor_budget,
    descriptors_needed,
    raise_descriptor_limit,
)
from plait.config.listeners import check_exposure, http_listener, native_listener, peer_listener, resolve_host
from plait.config.secret import cluster_secret
from plait.config.settings import (
    Settings,
    SettingsError,
    http_address,
    parse_address,
    parse_nodes,
    unknown_variables,
)
from plait.wire.addresses import PORT_MAX, join_address

if TYPE_CHECKING:
    from gateways.common.listener import Listener
    from gateways.http.routes import HttpRoutes
    from node.monitoring.health import Health
    from node.node import Node, NodeSettings
    from replication.runtime.environment import Environment

PROFILE_VARIABLE = "PLAIT_PROFILE"
"""Environment variable naming the file to which the broker writes cProfile data at exit."""
MMAP_THRESHOLD_BYTES = 32 << 20
"""malloc serves buffers up to this size from the heap, avoiding a slow mmap call for each."""
TRIM_THRESHOLD_BYTES = 64 << 20
"""Free memory that malloc keeps at the top of the heap instead of returning it to the OS."""
GC_THRESHOLD_OBJECTS = 50_000
"""Net allocations between garbage collections. The broker creates few reference cycles."""
BATCH_MARGIN_BYTES = 4096
"""Allowance for batch overhead around one record of the maximum size."""
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
"""glibc's parameter numbers for mallopt(3)."""


WILDCARD_HOSTS = ("0.0.0.0", "::")
"""Wildcard hosts, which can be bound but not advertised."""

KAFKA_PORT = 9092
AMQP_PORT = 5672
SQS_PORT = 9324
REDIS_PORT = 6379
GATEWAY_RECORD_BYTES = 17 << 20
"""The default record size limit with another protocol: RabbitMQ's 16 MiB for the body, and room for properties."""

Address = tuple[str, int]
HTTP = "http"
LISTENERS = (HTTP, "native", "amqp", "kafka", "kafka_internal", "sqs", "redis")
"""Values of `OSError.filename` that attribute a bind error to a listener."""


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
    """True without --initial and --join. Failing to bind the default peer or HTTP port is then not fatal."""
    initial: Mapping[int, Address] | None
    """Peer addresses of the bootstrap nodes, by node ID."""
    node_id: int
    join: Sequence[Address]
    amqp: Address | None = None
    kafka: Mapping[str, tuple[Address, Address]] = field(default_factory=dict)
    """The listen and advertised address of each Kafka listener. An advertised port of 0 means the bound port."""
    sqs: Address | None = None
    redis: Address | None = None

    @property
    def clients(self) -> dict[str, Address]:
        """The listen address of each enabled client protocol."""
        listeners = {"native": self.native, "amqp": self.amqp, "sqs": self.sqs, "redis": self.redis}
        listeners |= {name: at for name, (at, _) in self.kafka.items()}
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


def serve(settings: Settings) -> int:
    """Run a broker until it gets SIGTERM or SIGINT. Returns the process's exit code."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # with TLS, it later reloads the certificates
    raise_descriptor_limit()
    try:
        plan = plan_startup(settings)
    except SettingsError as error:
        for name, hint in unknown_variables(os.environ).items():  # a misspelled variable may be the cause
            exit_codes.print_error(f"warning: unknown variable {name} is ignored; {hint}")
        exit_codes.print_error(str(error))
        return exit_codes.USAGE
    gc.disable()  # imports create many objects but no garbage
    use_server_packages()
    _set_up_allocator()
    profile = os.environ.get(PROFILE_VARIABLE, "")
    return _run_profiled(settings, plan, profile) if profile else _run(settings, plan)


def plan_startup(settings: Settings) -> StartupPlan:
    """Validate the settings before anything starts. Raises SettingsError."""
    addresses, secret = find_addresses(settings), cluster_secret(settings)
    _check_distinct(addresses)
    client, peer = client_certificate(settings), peer_certificate(settings)
    peers_verified = peer is not None and settings.peer_tls_mode in (None, "require")
    tls = client is not None
    # With TLS, `check_authentication` decides, because only the cluster knows whether it has users.
    authenticated = tls or bool(settings.admin_password_file)
    listeners = [native_listener(address, tls, authenticated, name) for name, address in addresses.clients.items()]
    listeners.append(peer_listener(addresses.peer, bool(secret) or peers_verified))
    if addresses.http is not None:
        listeners.append(http_listener(addresses.http, tls, settings.console))
    warnings = check_exposure(listeners, settings.insecure, resolve_host)
    return StartupPlan(
        addresses, secret, warnings, descriptor_budget(), client, peer, admin_password_hash(settings)
    )


def _check_distinct(addresses: Addresses) -> None:
    """Raise SettingsError if two client listeners, or one and the HTTP listener, have the same address."""
    owners: dict[Address, str] = {}
    for name, address in {**addresses.clients, HTTP: addresses.http}.items():
        if address is not None and address[1] and (other := owners.setdefault(address, name)) != name:
            flags = " and ".join(f"--{each.replace('_', '-')}" for each in (other, name))
            raise SettingsError(f"{flags} both use {join_address(*address)}; give one of them another address")


def check_authentication(settings: Settings, plan: StartupPlan, has_users: bool) -> None:
    """Finish the exposure check of a client port with TLS, before it opens. Raises SettingsError."""
    import structlog

    if plan.client_certificate is not None:
        authenticated = has_users or (bool(settings.tls_client_ca) and settings.tls_client_auth != "optional")
        clients = plan.addresses.clients.items()
        listeners = [native_listener(address, True, authenticated, name) for name, address in clients]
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
    if (initial or join) and (peer_advertised is None or peer_advertised[1] == 0):
        raise SettingsError("setting advertise_peer: required; give the HOST:PORT that other nodes can connect to")
    if initial and peer_advertised not in initial:
        initial, join = [], initial
    return Addresses(
        native,
        native_advertised,
        peer,
        peer_advertised,
        _http(settings.http, native),
        not initial and not join,
        dict(enumerate(initial, start=1)) if initial else None,
        initial.index(peer_advertised) + 1 if initial and peer_advertised is not None else 1,
        join,
        _protocol_address("amqp", settings.amqp, (native[0], AMQP_PORT) if settings.all_protocols else None),
        _kafka_addresses(
            settings, native[0], peer_advertised if initial or join or settings.advertise_peer else None
        ),
        _protocol_address("sqs", settings.sqs, (native[0], SQS_PORT) if settings.all_protocols else None),
        _protocol_address("redis", settings.redis, (native[0], REDIS_PORT) if settings.all_protocols else None),
    )


def _kafka_addresses(
    settings: Settings, native_host: str, peer: Address | None
) -> dict[str, tuple[Address, Address]]:
    """Parse the Kafka listeners. One on a wildcard host advertises the host of `peer`, or the machine's name."""
    usual = (native_host, KAFKA_PORT) if settings.all_protocols else None
    found = {}
    for name, text, default, advertise in (
        ("kafka", settings.kafka, usual, settings.advertise_kafka),
        ("kafka_internal", settings.kafka_internal, None, ""),
    ):
        if listen := _protocol_address(name, text, default):
            advertised = _advertised_address("advertise_kafka", advertise, listen)
            found[name] = (listen, advertised or (peer[0] if peer else os.uname().nodename, 0))
    return found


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
    return None if listen[0] in WILDCARD_HOSTS else listen


def _default_peer_address(native: Address) -> Address:
    """Return the default peer address: the native host and the next port."""
    host, port = native
    return host, port + 1 if 0 < port < PORT_MAX else 0


def _run(settings: Settings, plan: StartupPlan) -> int:
    # structlog imports rich for coloured tracebacks, which are unused here and cost 45 ms at startup.
    sys.modules.setdefault("rich", None)  # type: ignore[arg-type]  # None blocks the import
    import structlog
    import trio

    from plait.config import logging
    from plait.wire.errors import PlaitError
    from replication.storage.damage import StorageFailed, StorageLocked

    expected = (OSError, PlaitError, SettingsError, StorageFailed, StorageLocked)
    logging.configure(settings.log.format, settings.log.level)
    for name, hint in unknown_variables(os.environ).items():
        structlog.get_logger("plait.serve").warning("unknown variable ignored", variable=name, fix=hint)
    for warning in plan.warnings:
        structlog.get_logger("plait.serve").warning("not guarded", why=warning)
    try:
        trio.run(_serve, settings, plan)
    except KeyboardInterrupt:  # interrupted before the event loop started
        return exit_codes.INTERRUPTED
    except (*expected, BaseExceptionGroup) as error:
        causes = list(exit_codes.leaf_exceptions(error))
        if any(isinstance(cause, KeyboardInterrupt) for cause in causes):
            return exit_codes.INTERRUPTED
        if not all(isinstance(cause, expected) for cause in causes):
            raise
        if isinstance(causes[0], SettingsError):
            exit_codes.print_error(str(causes[0]))
            return exit_codes.USAGE
        exit_codes.print_error(_format_error(causes[0], settings))
        return exit_codes.FAILED
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a late SIGTERM must not change the exit code
    return exit_codes.DONE


async def _serve(settings: Settings, plan: StartupPlan) -> None:
    import trio

    from gateways.common import metrics as client_metrics
    from gateways.native import metrics as native_metrics
    from gateways.native.limits import GatewayLimits
    from gateways.native.server import NativeGateway
    from gateways.native.waiting import explain_wait
    from node.broker.overview.backlog_metrics import put_backlogs
    from node.clock.cluster_clock import ClusterClock
    from node.monitoring.catch_up import CatchUp
    from node.monitoring.collector import MetricsCollector
    from node.monitoring.health import STOPPING, Health
    from node.monitoring.metrics import put_login_failures
    from plait.config import logging
    from plait.serve_console import http_hosts, http_routes
    from plait.serve_tls import BrokerTls
    from plait.wire.errors import AlreadyExists
    from replication.runtime.real import real_environment

    health = Health()
    _remove_ready_file(settings)
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            environment = real_environment(settings.data, nursery, dedicated=True)
            environment = replace(environment, clock=ClusterClock(environment.clock))  # for the gateways too
            metrics = MetricsCollector(environment, health)
            tls = BrokerTls(environment, plan.client_certificate, plan.peer_certificate)
            await nursery.start(tls.reload_forever)
            metrics.sources.append(tls.put_metrics)
            has_tls = plan.client_certificate is not None
            http_host = (plan.addresses.http or plan.addresses.native)[0]
            routes = http_routes(environment, settings, http_host, has_tls, metrics)
            http = await _open_http(tls.for_clients("http"), settings, plan, routes)
            peer_environment = tls.for_peers(settings.peer_tls_mode or "require")
            waiting = partial(explain_wait, tls.for_clients("native"), health, *plan.addresses.native)
            node = await _open_node(peer_environment, node_settings(settings, plan), health, signals, waiting)
            if node is None:
                nursery.cancel_scope.cancel()
                return
            nursery.start_soon(CatchUp(environment.clock, health, node.peers, node.groups).run)
            logging.set_node(node.node_id)
            limits = GatewayLimits(
                connections_max=_connection_limit(settings, plan.descriptors),
                refusals_max=plan.descriptors.transient,
                heartbeat_timeout_s=settings.heartbeat_timeout_s,
                consumer_timeout_s=settings.amqp_consumer_timeout_s,
            )
            check_authentication(settings, plan, node.broker.auth.required)
            gateway = NativeGateway(tls.for_clients("native"), node.broker, *plan.addresses.native, limits)
            gateways: list[Listener] = [gateway]
            if plan.addresses.amqp is not None:
                from gateways.amqp.server import AmqpGateway

                gateways.append(AmqpGateway(tls.for_clients("amqp"), node.broker, *plan.addresses.amqp, limits))
            for name, (address, advertised) in plan.addresses.kafka.items():
                from gateways.kafka.options import KafkaOptions
                from gateways.kafka.server import KafkaGateway

                options = KafkaOptions(
                    name,
                    *advertised,
                    settings.kafka_auto_create_topics,
                    settings.kafka_default_partitions,
                    os.path.abspath(settings.data),  # noqa: ASYNC240 - reads no files
                )
                kafka = KafkaGateway(tls.for_clients("kafka"), node.broker, *address, limits, options)
                gateways.append(kafka)
                metrics.sources.append(kafka.put_metrics)
            if plan.addresses.sqs is not None:
                from gateways.sqs.server import SqsGateway

                sqs = SqsGateway(
                    tls.for_clients("sqs"),
                    node.broker,
                    *plan.addresses.sqs,
                    limits,
                    tls=has_tls,
                    home_region=settings.sqs_region,
                    cooldowns=settings.sqs_cooldowns,
                )
                sqs.hosts = http_hosts(settings, plan.addresses.sqs[0])
                gateways.append(sqs)
                metrics.sources.append(sqs.put_metrics)
            if plan.addresses.redis is not None:
                from gateways.redis.server import RedisGateway

                redis = RedisGateway(tls.for_clients("redis"), node.broker, *plan.addresses.redis, limits)
                gateways.append(redis)
                metrics.sources.append(redis.put_metrics)
            listening = {each.protocol: await _listen(each, plan) for each in gateways}
            node.broker.topology.listeners_opened()
            for each in gateways:
                each.siblings, each.on_limit = gateways, node.limits_reached.refused
                node.broker.overview.listeners.append(each.list_connections)
                nursery.start_soon(each.run, name=f"{each.protocol} gateway")
            metrics.node = node
            metrics.cluster_source = partial(put_backlogs, overviews=node.broker.overview)
            metrics.sources.append(partial(client_metrics.put, listeners=gateways))
            metrics.sources.append(partial(native_metrics.put, counters=gateway.counters))
            metrics.sources.append(partial(put_login_failures, failures=node.broker.auth.failures))
            _enable_gc()
            routes.broker = node.broker
            console = http and routes.console_url("https" if has_tls else "http", http)
            _announce(settings, node, listening | {"http": http}, console)
            await _run_until_signal(signals, node.removed.wait)
            health.stage = STOPPING
            nursery.start_soon(_force_exit_on_sigint, signals)
            _remove_ready_file(settings)
            await node.hand_over()
            routes.broker = None
            async with trio.open_nursery() as stopping:
                for each in gateways:
                    stopping.start_soon(each.stop)
            await node.close()
            nursery.cancel_scope.cancel()
    if node is not None and node.replaced:
        raise AlreadyExists(node.replaced)


async def _listen(gateway: Listener, plan: StartupPlan) -> str:
    """Bind a gateway and return its address. Raises OSError."""
    try:
        return join_address(*await gateway.start())
    except OSError as error:
        endpoint = join_address(*plan.addresses.clients[gateway.protocol])
        raise OSError(error.errno, error.strerror, gateway.protocol, None, endpoint) from error


async def _open_http(environment: Environment, settings: Settings, plan: StartupPlan, routes: HttpRoutes) -> str:
    """Start the HTTP gateway and return its address, or "" if it does not run. Raises OSError.

    A standalone broker that cannot bind the default address only logs a warning.
    """
    import structlog

    address = plan.addresses.http
    if address is None:
        return ""
    from gateways.http.server import HttpGateway

    gateway = HttpGateway(environment, routes, *address, plan.descriptors.transient)
    try:
        listening = await gateway.start()
    except OSError as error:
        endpoint = join_address(*address)
        if settings.http or not plan.addresses.standalone:
            raise OSError(error.errno, error.strerror, HTTP, None, endpoint) from error
        _logger = structlog.get_logger("plait.serve")
        _logger.warning(
            "no health, readiness or metrics pages", address=endpoint, why=error.strerror, setting="--http"
        )
        return ""
    environment.tasks.spawn("http gateway", gateway.run)
    return join_address(*listening)


async def _open_node(
    environment: Environment,
    settings: NodeSettings,
    health: Health,
    signals: AsyncIterator[int],
    while_waiting: Callable[[], Awaitable[None]],
) -> Node | None:
    """Open the node, which may wait for its peers. Return None if a shutdown signal arrives first."""
    from node.node import Node

    node: Node | None = None

    async def open_node() -> None:
        nonlocal node
        node = await Node.open(environment, settings, health)

    await _run_until_signal(signals, open_node, while_waiting)
    return node


async def _run_until_signal(
    signals: AsyncIterator[int], work: Callable[[], Awaitable[None]], *background: Callable[[], Awaitable[None]]
) -> None:
    """Run `work`, cancelling it if a shutdown signal arrives. The `background` tasks end with it."""
    import trio

    async def cancel_on_signal() -> None:
        await anext(signals)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for task in (cancel_on_signal, *background):
            nursery.start_soon(task)
        await work()
        nursery.cancel_scope.cancel()


async def _force_exit_on_sigint(signals: AsyncIterator[int]) -> None:
    async for number in signals:
        if number == signal.SIGINT:
            raise KeyboardInterrupt


def node_settings(settings: Settings, plan: StartupPlan) -> NodeSettings:
    """Build the node's settings. Overrides that are not set fall back to the cluster-wide settings."""
    from cluster.model.account_commands import EnableAuthentication
    from node.metadata.controller import ControllerSettings
    from node.monitoring.resource_monitor import space_thresholds
    from node.node import NodeSettings
    from plait.wire.batch import MAX_BATCH_BYTES, MAX_RECORD_BYTES, BatchLimits
    from replication.peers.settings import PeerSettings
    from replication.storage.settings import StorageSettings

    addresses = plan.addresses
    has_gateway = addresses.amqp or addresses.kafka or addresses.sqs or addresses.redis
    record_bytes = settings.max_record_bytes or (GATEWAY_RECORD_BYTES if has_gateway else MAX_RECORD_BYTES)
    storage = StorageSettings(wal_file_bytes=settings.storage.wal_file_bytes)
    if settings.storage.min_free_bytes is not None:
        low, critical = space_thresholds(settings.storage.min_free_bytes)
        storage = replace(storage, low_space_bytes=low, critical_space_bytes=critical)
    dead_after_s = settings.dead_after_s
    authentication = EnableAuthentication(plan.admin_hash, os.urandom(32), settings.reset_admin_password, 0)
    return NodeSettings(
        limits=BatchLimits(record_bytes, max(MAX_BATCH_BYTES, record_bytes + BATCH_MARGIN_BYTES)),
        storage=storage,
        shares_space=settings.storage.min_free_bytes is None,
        name=settings.name,
        node_id=addresses.node_id,
        initial=addresses.initial,
        join=addresses.join,
        peer_listen=addresses.peer,
        peer_optional=addresses.standalone and not settings.peer,
        peer=_with_fixed_port(addresses.peer_advertised),
        native=_with_fixed_port(addresses.native_advertised),
        rack=settings.rack,
        secret=plan.secret,
        authentication=authentication if plan.admin_hash else None,
        peers=PeerSettings(handshakes_max=plan.descriptors.transient),
        controller=ControllerSettings(dead_after_s * 1_000 if dead_after_s is not None else None),
    )


def _with_fixed_port(address: Address | None) -> Address | None:
    return address if address is not None and address[1] else None


def _announce(settings: Settings, node: Node, addresses: Mapping[str, str], console: str) -> None:
    """Write the bound addresses to --ready-file, if set, and print the startup banner."""
    import msgspec
    import structlog

    from plait.version import __version__
    from plait.wire.batch import checks

    build = "compiled" if checks.IS_COMPILED else "pure Python"
    data = os.path.abspath(settings.data)
    cluster_id, node_id = node.broker.cluster_id, node.broker.node_id
    if settings.ready_file:
        ready_info = {
            "pid": os.getpid(),
            **addresses,
            "cluster_id": cluster_id,
            "node_id": node_id,
            "data": data,
            "build": build,
        }
        temp_path = f"{settings.ready_file}.{os.getpid()}.tmp"
        with open(temp_path, "wb") as file:
            file.write(msgspec.json.encode(ready_info))
        os.replace(temp_path, settings.ready_file)  # atomic, so readers never see a partial file
    if settings.log.format == "console":
        lines = "".join(f"  {name:7} {address or 'none'}\n" for name, address in addresses.items())
        lines += f"  console {console}\n" if console else ""
        print(
            f"Plait {__version__} is ready: node {node_id} of cluster {cluster_id}\n"
            f"{lines}  data    {data}\n  build   {build}\n"
            "Stop it with Ctrl-C.",
            file=sys.stderr,
            flush=True,
        )
    else:
        structlog.get_logger("plait.serve").info("started", version=__version__, build=build, console=console)


def _remove_ready_file(settings: Settings) -> None:
    if settings.ready_file:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(settings.ready_file)


def _enable_gc() -> None:
    """Enable garbage collection, exempting the long-lived objects created during startup."""
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD_OBJECTS, 20, 100)
    gc.enable()


def use_server_packages() -> None:
    here = os.path.dirname(os.path.abspath(__file__))
    packed = os.path.join(here, "_server")
    sys.path.insert(0, packed if os.path.isdir(packed) else os.path.dirname(here))


def _set_up_allocator() -> None:
    """Make malloc use the heap for large buffers. By default glibc calls mmap from 128 KiB up, which is slow."""
    import ctypes

    with contextlib.suppress(OSError, AttributeError):  # the C library may not be glibc
        library = ctypes.CDLL(None)
        library.mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        library.mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)


def _connection_limit(settings: Settings, descriptors: DescriptorBudget) -> int:
    """Return the client connection limit, lowered with a warning if there are too few file descriptors."""
    import structlog

    if descriptors.clients < settings.connections_max:
        structlog.get_logger("plait.serve").warning(
            "connection limit lowered",
            connections_max=descriptors.clients,
            descriptor_limit=descriptors.limit,
            fix=f"raise `ulimit -n` to {descriptors_needed(settings.connections_max)} or lower --connections-max",
        )
    return min(descriptors.clients, settings.connections_max)


def _run_profiled(settings: Settings, plan: StartupPlan, file: str) -> int:
    import cProfile

    profile = cProfile.Profile()
    try:
        return profile.runcall(_run, settings, plan)
    finally:
        profile.dump_stats(file)


def _format_error(error: BaseException, settings: Settings) -> str:
    """Format a fatal error as one line, with the fix if one is known."""
    if not isinstance(error, OSError):
        return f"{os.path.abspath(settings.data)}: {error}"
    endpoint, flag = settings.native, "--native"
    if error.filename2:
        endpoint, flag = error.filename2, f"--{error.filename}" if error.filename in LISTENERS else "--peer"
        flag = flag.replace("_", "-")
    if error.errno == errno.EADDRINUSE:
        return f"{endpoint} is in use by another program; choose another address with {flag}"
    if error.errno in (errno.EADDRNOTAVAIL, errno.EACCES) and (error.filename2 or not error.filename):
        return f"cannot listen on {endpoint}: {error.strerror}; choose another address with {flag}"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EEXIST, errno.ENOENT):
        return f"cannot use {error.filename or settings.data}: {error.strerror}; choose a folder with --data"
    return f"operating system error: {error}"
