"""Startup and graceful shutdown of the node in a broker process, or in one of its shards.

Startup starts HTTP, opens the node, starts the gateways and writes the ready file. Shutdown transfers leaderships,
then stops the gateways, the node and HTTP.

With --shards, a host runs several such processes. Each then has a `link` to their supervisor, which writes the
ready file.
"""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio

from cluster.model.account_commands import EnableAuthentication
from gateways.native.waiting import explain_wait
from node.broker.overview.backlog_metrics import put_backlogs
from node.clock.cluster_clock import ClusterClock
from node.metadata.controller import ControllerSettings
from node.monitoring.catch_up import CatchUpCheck
from node.monitoring.collector import MetricsCollector
from node.monitoring.health import STOPPING, Health
from node.monitoring.metrics import put_login_failures
from node.monitoring.resource_monitor import space_thresholds
from node.node import Node, NodeSettings
from plait.config.removed_marker import mark_removed
from plait.config.settings import Settings
from plait.wire.addresses import join_address
from plait.wire.batch import MAX_BATCH_BYTES, MAX_RECORD_BYTES, BatchLimits
from plait.wire.errors import AlreadyExists
from replication.peers.settings import PeerSettings
from replication.runtime.environment import Environment, ObjectStore
from replication.runtime.real import real_environment
from replication.storage.settings import StorageSettings
from server import garbage_collection, logging
from server.console import http_routes, warn_if_open
from server.gateways import Gateways
from server.peer_guard import guard_open_node
from server.self_check import SelfCheck
from server.startup.plan import GATEWAY_RECORD_BYTES, HTTP, Address, StartupPlan, check_authentication
from server.startup.ready import Ready, print_banner, remove_ready_file, write_ready_file
from server.startup.shared_settings import shared_settings
from server.tls import BrokerTls

if TYPE_CHECKING:
    from gateways.http.routes import HttpRoutes
    from server.shards.link import SupervisorLink
    from server.testing import Testing

BATCH_MARGIN_BYTES = 4096
"""Allowance for batch overhead around one record of the maximum size."""

_logger = structlog.get_logger("plait.serve")


async def serve_node(settings: Settings, plan: StartupPlan, link: SupervisorLink | None) -> None:
    """Serve until a signal arrives or the node is removed from its cluster."""
    health = Health(is_listening=False)
    run_archive, archive_reader = _set_up_archive(settings)
    if link is None:
        remove_ready_file(settings)
    stop_signals = [signal.SIGTERM] if link else [signal.SIGTERM, signal.SIGINT]  # a supervisor handles Ctrl-C
    with trio.open_signal_receiver(*stop_signals) as signals:
        async with trio.open_nursery() as nursery:
            environment = real_environment(
                settings.data, nursery, dedicated=True, reserved=link.reserved if link else None
            )
            testing = _set_up_testing(settings, environment, health)
            system_clock = testing.controls.clock if testing else environment.clock
            environment = replace(environment, clock=ClusterClock(system_clock), objects=archive_reader)
            if link is not None:
                nursery.start_soon(link.send_heartbeats)
            metrics = MetricsCollector(environment, health)
            tls = BrokerTls(environment, plan.client_certificate, plan.peer_certificate, settings.tls_client_user)
            await nursery.start(tls.reload_forever)
            metrics.sources.append(tls.put_metrics)
            # Start HTTP first, so that health checks are answered while the node opens.
            has_tls = plan.client_certificate is not None
            http_host, _ = plan.addresses.http or plan.addresses.native
            routes = http_routes(environment, settings, http_host, has_tls, metrics)
            http_address = await _open_http(tls.for_clients("http"), settings, plan, routes)
            self_check = _self_check(settings, plan, health, environment, tls)
            peer_environment = tls.for_peers(settings.peer_tls_mode or "require")
            while_waiting = partial(explain_wait, tls.for_clients("native"), health, *plan.addresses.native)
            node_config = node_settings(settings, plan)
            if link is not None:
                node_config = replace(node_config, shard=link.shard)
            if testing is not None:
                peer_environment = testing.for_peers(peer_environment)
                node_config = replace(node_config, tap=testing.controls)  # partitions report to the controls
            node = await _open_node(peer_environment, node_config, health, signals, while_waiting)
            if node is None:  # a signal came first
                nursery.cancel_scope.cancel()
                return
            guard_open_node(settings, plan, node, is_first_shard=node_config.shard.number == 0)
            if testing is not None:
                await testing.controls.start(node, testing.is_restart)
            nursery.start_soon(CatchUpCheck(environment.clock, health, node.peers, node.groups).run)
            logging.set_node(node.node_id)
            check_authentication(settings, plan, node.broker.auth.required)
            # Start the gateways, and announce that the broker is ready.
            gateways = Gateways(settings, plan, tls, node.broker, metrics)
            listening = await _open_listeners(gateways, node, self_check, nursery)
            _add_node_metrics(metrics, node)
            garbage_collection.enable()
            nursery.start_soon(garbage_collection.collect_large_heap, trio.sleep, node.peers.announce_busy)
            warn_if_open(settings, listening | {"http": http_address}, node.broker.auth.required)
            routes.broker = node.broker
            console = routes.console_url("https" if has_tls else "http", http_address) if http_address else ""
            ready = Ready(node.broker.cluster_id, node.node_id, listening | {"http": http_address}, console)
            if testing is not None:
                testing.serve(routes, gateways.listeners, ready)
            health.is_listening = True
            if link is None:
                write_ready_file(settings, ready)
                print_banner(settings, ready)
            else:
                _report_to_supervisor(link, ready, node, metrics, environment)
            # Serve, with the continuous backup in the background, and then shut down.
            await _run_until_signal(signals, node.removed.wait, partial(run_archive, node, metrics))
            nursery.start_soon(_force_exit_on_sigint, signals)
            await _shut_down(settings, node, routes, gateways, link)
            nursery.cancel_scope.cancel()
    if node is not None:
        _report_departure(settings, node)


def _self_check(
    settings: Settings, plan: StartupPlan, health: Health, environment: Environment, tls: BrokerTls
) -> SelfCheck:
    shared = shared_settings(settings, plan, _record_bytes(settings, plan))
    return SelfCheck(health, plan, shared, environment.network, tls.process_id)


async def _open_listeners(
    gateways: Gateways, node: Node, self_check: SelfCheck, nursery: trio.Nursery
) -> dict[str, str]:
    """Start the gateways, and return their addresses by name. Kafka's clients come once the checks have passed."""
    self_check.tell(node.broker.topology.discourage)
    listening = await gateways.start(nursery, node.health)
    nursery.start_soon(self_check.run, listening)
    return listening


def _add_node_metrics(metrics: MetricsCollector, node: Node) -> None:
    metrics.node = node
    metrics.cluster_sources.append(partial(put_backlogs, overviews=node.broker.overview))
    metrics.cluster_sources.append(node.status.put_setup_problems)
    metrics.sources.append(partial(put_login_failures, failures=node.broker.auth.failures))


def _report_departure(settings: Settings, node: Node) -> None:
    """Handle a node that has stopped because it is no longer a member.

    Raise AlreadyExists if `plait recover` has replaced its cluster. If the node was removed, mark its data
    directory as reusable.
    """
    if node.replaced:  # the message for the operator, or ""
        raise AlreadyExists(node.replaced)
    if node.removed.is_set():
        mark_removed(Path(settings.data))


async def _shut_down(
    settings: Settings, node: Node, routes: HttpRoutes, gateways: Gateways, link: SupervisorLink | None
) -> None:
    """Stop gracefully. Leaderships move first, while this node can still serve its clients and its peers."""
    node.health.stage = STOPPING
    if link is None:
        remove_ready_file(settings)
    await node.hand_over()
    if node.has_successor():  # another host can serve the clients
        await gateways.send_consumers_away()
    routes.broker = None  # HTTP keeps running, but its API no longer reaches the broker
    async with trio.open_nursery() as stopping:
        for listener in gateways.listeners:
            stopping.start_soon(listener.stop)
    if link is not None:
        await link.wait_for_siblings(is_removed=node.removed.is_set())
    await node.close()


def _set_up_archive(
    settings: Settings,
) -> tuple[Callable[[Node, MetricsCollector], Awaitable[None]], ObjectStore | None]:
    """Return the task that runs the continuous backup, and a reader of the archive that it writes.

    Without --archive, the task does nothing until the node is removed, and there is no reader.
    """
    if not settings.archive:
        return (lambda node, metrics: node.removed.wait()), None
    from plait.tools.backup.archive.reader import StoredBlobs
    from server.archive import archive_settings, serve_archive

    checked = archive_settings(settings)
    return partial(serve_archive, checked), StoredBlobs(checked.url, checked.key)


def _set_up_testing(settings: Settings, environment: Environment, health: Health) -> Testing | None:
    if not settings.testing:
        return None
    from server.testing import Testing

    return Testing(settings, environment, health)


def _report_to_supervisor(
    link: SupervisorLink, ready: Ready, node: Node, metrics: MetricsCollector, environment: Environment
) -> None:
    """Tell the supervisor that this shard has started. Shard 0 also serves all shards' metrics and health."""
    from node.monitoring.hosts import HostMonitor
    from server.shards.link import Started

    monitor = HostMonitor(metrics, node.broker.siblings, environment.tasks)
    if link.shard.number == 0:
        metrics.add_shards = monitor.add_shards
        node.health.of_shards = monitor.failures
        # If the cluster has removed another shard of this host, that shard fails to start. Report such removals
        # before `Started`, or the supervisor would stop the whole host for that failure.
        link.report_removed(node.metadata, link.shard.siblings)
        environment.tasks.spawn("removed shards", link.watch_removals, node.metadata)
    link.send(Started(ready))


async def _open_http(environment: Environment, settings: Settings, plan: StartupPlan, routes: HttpRoutes) -> str:
    """Start the HTTP gateway and return its address, or "" if it does not run. Raises OSError.

    A standalone broker that cannot bind the default address only logs a warning.
    """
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
            # `filename` carries the listener's name and `filename2` its address, for the error message.
            raise OSError(error.errno, error.strerror, HTTP, None, endpoint) from error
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
    """Open the node, which may wait for its peers. Return None if a shutdown signal arrives first.

    `while_waiting` runs meanwhile, to tell clients which nodes are missing.
    """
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
    addresses = plan.addresses
    record_bytes = _record_bytes(settings, plan)
    storage = StorageSettings(wal_file_bytes=settings.storage.wal_file_bytes)
    if settings.storage.min_free_bytes is not None:
        low, critical = space_thresholds(settings.storage.min_free_bytes)
        storage = replace(storage, low_space_bytes=low, critical_space_bytes=critical)
    dead_after_s = settings.dead_after_s
    # `decoy_key` is the secret for the made-up salts of unknown users, which hide whether a user exists.
    authentication = EnableAuthentication(
        plan.admin_hash, decoy_key=os.urandom(32), reset=settings.reset_admin_password
    )
    return NodeSettings(
        limits=BatchLimits(record_bytes, max(MAX_BATCH_BYTES, record_bytes + BATCH_MARGIN_BYTES)),
        storage=storage,
        shares_space=settings.storage.min_free_bytes is None,  # then the cluster-wide `min_free_bytes` applies
        name=settings.name,
        node_id=addresses.node_id,
        initial=addresses.initial,
        join=addresses.join,
        coordinators=settings.coordinators,
        peer_listen=addresses.peer,
        peer_optional=addresses.peer_optional,
        peer=_with_fixed_port(addresses.peer_advertised),
        native=_with_fixed_port(addresses.native_advertised),
        rack=settings.rack,
        secret=plan.secret,
        previous_secret=plan.previous_secret,
        authentication=authentication if plan.admin_hash else None,
        peers=PeerSettings(
            handshakes_max=plan.descriptors.transient, is_key_provisional=plan.is_secret_provisional
        ),
        controller=ControllerSettings(dead_after_s * 1_000 if dead_after_s is not None else None),
    )


def _record_bytes(settings: Settings, plan: StartupPlan) -> int:
    return settings.max_record_bytes or (GATEWAY_RECORD_BYTES if plan.has_gateway else MAX_RECORD_BYTES)


def _with_fixed_port(address: Address | None) -> Address | None:
    """Return the address, or None if its port is 0 and so not yet known."""
    if address is None:
        return None
    _, port = address
    return address if port != 0 else None
