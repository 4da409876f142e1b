"""TLS in the broker process: the network of each port, certificate reloading and metrics.

An `Environment` gives a component its network, clock and disk. Each listener gets a copy whose network adds TLS.
With a peer certificate, other nodes may use plaintext only if --peer-tls-mode allows it.
"""

from __future__ import annotations

import signal
from dataclasses import replace
from functools import partial

import structlog
import trio

from cluster.auth.certificates import user_names
from node.monitoring import metrics
from node.monitoring.prometheus import MetricsPage
from plait.config.settings import SettingsError
from replication.runtime.environment import Environment
from replication.runtime.self_probe import Answer
from replication.runtime.tls import TlsNetwork
from server.startup.certificates import Certificate

CHECK_INTERVAL_S = 2.0
"""Interval between checks for changed certificate files."""

_logger = structlog.get_logger("plait.tls")


class BrokerTls:
    def __init__(
        self,
        environment: Environment,
        client: Certificate | None,
        peer: Certificate | None,
        client_user: str | None,
    ) -> None:
        """`client_user` is --tls-client-user: which part of a client's certificate names its user."""
        self._user_names = partial(user_names, client_user) if client_user else None
        self._environment = environment
        self.process_id = environment.random.randbytes(8).hex()
        self._client = client
        self._peer = peer
        self._certificates = [certificate for certificate in (client, peer) if certificate is not None]
        self._networks: list[TlsNetwork] = []

    def for_clients(self, port_name: str) -> Environment:
        """Return the environment for a gateway, whose listeners use TLS if there is a certificate."""
        accept = self._client.accept_context if self._client else None
        identity = Answer(self.process_id, port_name)
        return self._with(TlsNetwork(self._environment.network, identity, accept, user_names=self._user_names))

    def for_peers(self, mode: str) -> Environment:
        """Return the environment for the node, which uses the network only to reach other nodes.

        The modes are the steps by which a running cluster adopts TLS: "accept" takes TLS connections, "prefer"
        also makes them, and "require" also refuses plaintext.
        """
        assert mode in ("accept", "prefer", "require"), "an unknown mode would allow plaintext"
        peer = self._peer
        accept = peer.accept_context if peer else None
        dial = peer.dial_context if peer and mode != "accept" else None
        network = self._environment.network
        identity = Answer(self.process_id, "peer")
        return self._with(TlsNetwork(network, identity, accept, dial, allow_plaintext=mode != "require"))

    def client_expiry_s(self) -> float | None:
        """Return the Unix time at which the certificate of the client ports expires, or None without TLS."""
        return None if self._client is None else self._client.contexts.expires_s

    def put_metrics(self, page: MetricsPage) -> None:
        for certificate in self._certificates:
            page.put(metrics.TLS_EXPIRY, certificate.contexts.expires_s, certificate.name)
            page.put(metrics.TLS_RELOAD_FAILED, int(bool(certificate.reload_error)), certificate.name)
        for network in self._networks:
            page.put(metrics.TLS_FAILURES, network.failures, network.port_name)

    async def reload_forever(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reload certificates on SIGHUP and when their files change. Returns at once if there are none."""
        if not self._certificates:
            task_status.started()
            return
        for certificate in self._certificates:
            _log_loaded(certificate)
        with trio.open_signal_receiver(signal.SIGHUP) as signals:
            task_status.started()
            while True:
                with trio.move_on_after(CHECK_INTERVAL_S) as interval:
                    await anext(signals)
                got_sighup = not interval.cancelled_caught
                for certificate in self._certificates:
                    await self._reload(certificate, force=got_sighup)

    async def _reload(self, certificate: Certificate, force: bool) -> None:
        try:
            if await self._environment.tasks.offload("certificates", partial(certificate.reload, force)):
                _log_loaded(certificate)
        except SettingsError as error:
            _logger.error("certificate not reloaded", certificate=certificate.name, why=str(error))

    def _with(self, network: TlsNetwork) -> Environment:
        self._networks.append(network)
        return replace(self._environment, network=network)


def _log_loaded(certificate: Certificate) -> None:
    if certificate.contexts.expired:
        _logger.error("certificate expired", certificate=certificate.name, expires=certificate.contexts.expires)
    else:
        _logger.info("certificate loaded", certificate=certificate.name, expires=certificate.contexts.expires)
