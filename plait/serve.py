"""Startup and graceful shutdown of the broker process.

Startup configures the process, starts HTTP, opens the node, starts the gateways and writes the ready file.
Shutdown transfers leaderships, then stops the gateways, the node and HTTP. With several shards, each runs these
steps in a process of its own (plait/shards/).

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
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from plait.config import exit_codes
from plait.config.descriptors import DescriptorBudget, descriptors_needed, raise_descriptor_limit
from plait.config.ready import Ready, print_banner, remove_ready_file, write_ready_file
from plait.config.settings import Settings, SettingsError, unknown_variables
from plait.config.startup import (
    GATEWAY_RECORD_BYTES,
    HTTP,
    LISTENERS,
    Address,
    StartupPlan,
    check_authentication,
    plan_startup,
)
from plait.config.testing import check_testing
from plait.shards.count import joined_shards, shard_count
from plait.wire.addresses import join_address

if TYPE_CHECKING:
    from gateways.common.listener import Listener
    from gateways.http.routes import HttpRoutes
    from node.monitoring.collector import MetricsCollector
    from node.monitoring.health import Health
    from node.node import Node, NodeSettings
    from plait.serve_testing import Testing
    from plait.shards.link import SupervisorLink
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


def serve(settings: Settings) -> int:
    """Run a broker until it gets SIGTERM or SIGINT. Returns the process's exit code."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # with TLS, it later reloads the certificates
    raise_descriptor_limit()
    use_server_packages()
    try:
        plan, count = plan_startup(settings), shard_count(settings)
        check_testing(settings)
    except OSError as error:
        exit_codes.print_error(_format_error(error, settings))
        return exit_codes.FAILED
    except SettingsError as error:
        for name, hint in unknown_variables(os.environ).items():  # a misspelled variable may be the cause
            exit_codes.print_error(f"warning: unknown variable {name} is ignored; {hint}")
        exit_codes.print_error(str(error))
        return exit_codes.USAGE
    gc.disable()  # imports create many objects but no garbage
    _set_up_allocator()
    _start_logging(settings, plan)
    if count > 1 or joined_shards(settings.data):
        return _report_errors(settings, partial(_supervise, settings, plan, count))
    return _run(settings, plan)


def _start_logging(settings: Settings, plan: StartupPlan) -> None:
    # structlog imports rich for coloured tracebacks, which are unused here and cost 45 ms at startup.
    sys.modules.setdefault("rich", None)  # type: ignore[arg-type]  # None blocks the import
    import structlog

    from plait.config import logging

    logging.configure(settings.log.format, settings.log.level)
    for name, hint in unknown_variables(os.environ).items():
        structlog.get_logger("plait.serve").warning("unknown variable ignored", variable=name, fix=hint)
    for warning in plan.warnings:
        structlog.get_logger("plait.serve").warning("not guarded", why=warning)


def _supervise(settings: Settings, plan: StartupPlan, count: int) -> int:
    from importlib import import_module

    from plait.shards.supervisor import Supervisor

    supervisor = Supervisor(settings, plan, count, _run)
    protocols = {name.removesuffix("_internal") for name in plan.addresses.clients}
    for module in ("node.node", *(f"gateways.{protocol}.server" for protocol in sorted(protocols))):
        import_module(module)  # once, instead of in each shard
    return supervisor.run()


def _run(settings: Settings, plan: StartupPlan, link: SupervisorLink | None = None) -> int:
    """Run the broker, or one of its shards, and return the exit code."""
    import trio

    from plait.config import logging

    profile = os.environ.get(PROFILE_VARIABLE, "")
    if link is not None:
        logging.configure(settings.log.format, settings.log.level, link.shard.number)
        profile = profile and f"{profile}.{link.shard.number}"
    work = partial(_report_errors, settings, partial(trio.run, _serve, settings, plan, link))
    return _run_profiled(work, profile) if profile else work()


def _report_errors(settings: Settings, work: Callable[[], int | None]) -> int:
    """Return the exit code of `work`, and print an expected error as one line."""
    from plait.wire.errors import PlaitError
    from replication.storage.damage import StorageFailed, StorageLocked

    expected = (OSError, PlaitError, SettingsError, StorageFailed, StorageLocked)
    try:
        return work() or exit_codes.DONE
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


async def _serve(settings: Settings, plan: StartupPlan, link: SupervisorLink | None) -> None:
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
    from plait.serve_console import http_hosts, http_routes, rabbitmq_api
    from plait.serve_tls import BrokerTls
    from plait.wire.errors import AlreadyExists
    from replication.runtime.real import real_environment

    health = Health(is_listening=False)
    if link is None:
        remove_ready_file(settings)
    with trio.open_signal_receiver(signal.SIGTERM, *([] if link else [signal.SIGINT])) as signals:
        async with trio.open_nursery() as nursery:
            environment = real_environment(
                settings.data, nursery, dedicated=True, reserved=link.reserved if link else None
            )
            testing = _set_up_testing(settings, environment, health)
            system_clock = testing.controls.clock if testing else environment.clock
            environment = replace(environment, clock=ClusterClock(system_clock))  # for the gateways too
            if link is not None:
                nursery.start_soon(link.send_heartbeats)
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
            own = node_settings(settings, plan)
            own = replace(own, shard=link.shard) if link else own
            if testing is not None:
                peer_environment, own = testing.for_peers(peer_environment), replace(own, tap=testing.controls)
            node = await _open_node(peer_environment, own, health, signals, waiting)
            if node is None:
                nursery.cancel_scope.cancel()
                return
            if testing is not None:
                await testing.controls.start(node, testing.is_restart)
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
            listening = {each.protocol: await _listen(each) for each in gateways}
            if plan.addresses.rabbitmq_api is not None:
                api = rabbitmq_api(
                    tls, settings, plan.addresses.rabbitmq_api, node.broker, health, limits, gateways
                )
                listening[api.protocol] = await _listen_if_free(api, required=bool(settings.rabbitmq_api))
                gateways += [api] if listening[api.protocol] else []
            node.broker.topology.listeners_opened()
            for each in gateways:
                each.siblings, each.on_limit = gateways, node.limits_reached.refused
                node.broker.overview.gateways[each.protocol] = each
                nursery.start_soon(each.run, name=f"{each.protocol} gateway")
            metrics.node = node
            metrics.cluster_source = partial(put_backlogs, overviews=node.broker.overview)
            metrics.sources.append(partial(client_metrics.put, listeners=gateways))
            metrics.sources.append(partial(native_metrics.put, counters=gateway.counters))
            metrics.sources.append(partial(put_login_failures, failures=node.broker.auth.failures))
            _enable_gc()
            routes.broker = node.broker
            console = http and routes.console_url("https" if has_tls else "http", http)
            ready = Ready(node.broker.cluster_id, node.node_id, listening | {"http": http}, console)
            if testing is not None:
                testing.serve(routes, gateways, ready)
            health.is_listening = True
            if link is None:
                write_ready_file(settings, ready)
                print_banner(settings, ready)
            else:
                _join_host(link, ready, node, metrics, environment)
            await _run_until_signal(signals, node.removed.wait)
            health.stage = STOPPING
            nursery.start_soon(_force_exit_on_sigint, signals)
            if link is None:
                remove_ready_file(settings)
            await node.hand_over()
            routes.broker = None
            async with trio.open_nursery() as stopping:
                for each in gateways:
                    stopping.start_soon(each.stop)
            if link is not None:
                await link.wait_for_siblings(is_removed=node.removed.is_set())
            await node.close()
            nursery.cancel_scope.cancel()
    if node is not None and node.replaced:
        raise AlreadyExists(node.replaced)


def _set_up_testing(settings: Settings, environment: Environment, health: Health) -> Testing | None:
    if not settings.testing:
        return None
    from plait.serve_testing import Testing

    return Testing(settings, environment, health)


def _join_host(
    link: SupervisorLink, ready: Ready, node: Node, metrics: MetricsCollector, environment: Environment
) -> None:
    """Report this shard's start. The first shard then reports on all of them."""
    from node.monitoring.hosts import HostMonitor
    from plait.shards.link import Started

    monitor = HostMonitor(metrics, node.broker.siblings, environment.tasks)
    if link.shard.number == 0:
        metrics.add_shards, node.health.of_shards = monitor.add_shards, monitor.failures
        link.report_removed(node.metadata, link.shard.siblings)  # before their failed starts end the host
        environment.tasks.spawn("removed shards", link.watch_removals, node.metadata)
    link.send(Started(ready))


async def _listen(gateway: Listener) -> str:
    """Bind a gateway and return its address. Raises OSError."""
    try:
        return join_address(*await gateway.start())
    except OSError as error:
        endpoint = join_address(*gateway.address)
        raise OSError(error.errno, error.strerror, gateway.protocol, None, endpoint) from error


async def _listen_if_free(gateway: Listener, required: bool) -> str:
    """Like `_listen`, but return "" for a default address that is in use, such as by the broker being replaced."""
    import structlog

    try:
        return await _listen(gateway)
    except OSError as error:
        if required:
            raise
        setting = "--" + gateway.protocol.replace("_", "-")
        structlog.get_logger("plait.serve").warning(
            "not listening", address=error.filename2, why=error.strerror, setting=setting
        )
        return ""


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
    record_bytes = settings.max_record_bytes or (GATEWAY_RECORD_BYTES if plan.has_gateway else MAX_RECORD_BYTES)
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
        peer_optional=addresses.peer_optional,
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


def _run_profiled(work: Callable[[], int], file: str) -> int:
    import cProfile

    profile = cProfile.Profile()
    try:
        return profile.runcall(work)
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
