"""Tries this node as its clients and peers would, and keeps what it finds in `Health.setup`.

A finding never stops the node: clients may skip the check of a certificate's names, and may have a route to an
address that the node lacks. But while other nodes are sound, Kafka's and Sentinel's clients are not sent to a
listener that has not passed the checks (node/raft_groups/announcements.py).
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

import structlog
import trio

from node.monitoring.health import Health
from node.monitoring.setup import Advertised, NodeSetup, Problem
from node.raft_groups.client_tls import ClientTls
from plait.wire.addresses import join_address, split_address
from plait.wire.batch.checks import IS_COMPILED
from replication.runtime import self_probe
from replication.runtime.environment import Network
from server.new_links import NewLinkCheck
from server.startup.certificates import Certificate
from server.startup.listeners import is_loopback
from server.startup.plan import Address, StartupPlan
from server.startup.shared_settings import FIXES
from server.tls import CHECK_INTERVAL_S

NATIVE = "native"
PEER = "peer"
REDIS = "redis"
SHAREABLE = (NATIVE, REDIS)
"""Any node serves these listeners' clients, so their advertised addresses may be a load balancer's."""
CONNECT_S = 5.0
ANSWER_S = 2.0
FAILURES_REPORTED = 2
"""How often in a row an address must fail. A new node's name may take a moment to lead to it."""
RETRY_S = 4.0
RECHECK_S = 300.0

Discourage = Callable[[list[str], ClientTls], None]

_logger = structlog.get_logger("plait.serve")


@dataclass
class _Listener:
    name: str
    bound: Address
    advertised: Address
    certificate: Certificate | None
    was_tried: bool = False
    failures: int = 0
    last_failure: Problem | None = None

    @property
    def flag(self) -> str:
        return "--kafka-internal" if self.name == "kafka_internal" else f"--advertise-{self.name}"

    @property
    def host(self) -> str:
        return self.advertised[0]

    @property
    def can_be_tried(self) -> bool:
        """A node always reaches the address that it has bound, and never the port of a container's host."""
        is_published_port = _is_loopback(self.host) and not _is_loopback(self.bound[0])
        return self.advertised != self.bound and not is_published_port

    @property
    def refusal(self) -> str:
        return "" if self.certificate is None else self.certificate.refusal_at(self.host)

    @property
    def has_passed(self) -> bool:
        return not self.refusal and not self.failures and (self.was_tried or not self.can_be_tried)


class SelfCheck:
    def __init__(
        self,
        health: Health,
        plan: StartupPlan,
        shared: dict[str, str],
        network: Network,
        process_id: str,
    ) -> None:
        """Checks the certificates at once, because a bad one may keep the node from joining its cluster."""
        self._health = health
        self._network = network
        self._process_id = process_id
        self._shared = shared
        self._certificate = plan.client_certificate
        self._certificates = [
            each for each in (plan.client_certificate, plan.peer_certificate) if each is not None
        ]
        self._new_links = NewLinkCheck(plan.peer_certificate)
        self._discourage: Discourage = lambda listeners, client_tls: None
        addresses = plan.addresses
        listeners = [
            (NATIVE, addresses.native, addresses.native_advertised, plan.client_certificate),
            *((name, *kafka, plan.client_certificate) for name, kafka in addresses.kafka.items()),
            (PEER, addresses.peer, addresses.peer_advertised, plan.peer_certificate),
        ]
        self._redis_host, redis_port = addresses.redis_advertised
        if addresses.redis is not None and redis_port:  # without --advertise-redis, no client may use Sentinel
            listeners.append((REDIS, addresses.redis, addresses.redis_advertised, plan.client_certificate))
        self._listeners = [
            _Listener(name, bound, advertised, certificate)
            for name, bound, advertised, certificate in listeners
            if advertised is not None
        ]
        self._peer_host = addresses.peer_advertised[0] if addresses.peer_advertised else ""
        self._report()

    def tell(self, discourage: Discourage) -> None:
        """From now on, pass on the listeners that have not passed. Call this before they open."""
        self._discourage = discourage
        self._report()

    async def run(self, listening: Mapping[str, str]) -> None:
        """`listening` has the address that each client listener has bound."""
        async with trio.open_nursery() as nursery:
            for listener in self._listeners:
                if listener.name in listening:
                    _, port = split_address(listening[listener.name])
                    listener.bound = listener.bound[0], port
                    listener.advertised = listener.host, listener.advertised[1] or port
                if listener.can_be_tried and listener.advertised[1]:
                    nursery.start_soon(self._keep_trying, listener)
            self._report()
            while self._certificates:
                await trio.sleep(CHECK_INTERVAL_S)  # a certificate may be replaced, or expire
                self._report()
                assert self._health.peers is not None, "the listeners open after the node"
                await self._new_links.check(self._health.peers)

    async def _keep_trying(self, listener: _Listener) -> None:
        while True:
            listener.last_failure = await self._try(listener)
            listener.failures = listener.failures + 1 if listener.last_failure else 0
            listener.was_tried = True
            self._report()
            await trio.sleep(RETRY_S if listener.failures else RECHECK_S)

    async def _try(self, listener: _Listener) -> Problem | None:
        address = join_address(*listener.advertised)
        try:
            answer = await self._ask(listener.advertised)
        except OSError as error:
            cause = error.strerror or "the connection failed"
            return Problem(
                f"it cannot reach its own advertised address {address}: {cause}",
                f"correct {listener.flag}, unless only other machines have a route to that address",
            )
        fix = f"set {listener.flag} to an address that leads only to this listener"
        if answer is None:
            return None
        if answer.port_name != listener.name.removesuffix("_internal"):
            return Problem(f"its advertised address {address} leads to a listener for {answer.port_name}", fix)
        if answer.process_id != self._process_id and listener.name not in SHAREABLE:
            return Problem(f"its advertised address {address} leads to another node", fix)
        return None

    async def _ask(self, address: Address) -> self_probe.Answer | None:
        """Raises OSError if there is no connection."""
        with trio.move_on_after(CONNECT_S) as limit:
            async with await self._network.connect(*address) as stream:
                limit.relative_deadline = float("inf")
                with trio.move_on_after(ANSWER_S):
                    return await self_probe.ask(stream)
                return None
        raise TimeoutError(0, "no answer")

    def _report(self) -> None:
        problems = list(dict.fromkeys(each for listener in self._listeners for each in _problems_of(listener)))
        problems += [_reload_problem(each) for each in self._certificates if each.reload_error]
        problems += self._new_links.problems
        for problem in problems:
            if problem not in self._health.setup.problems:
                _logger.warning("set-up problem", cause=problem.cause, fix=problem.fix)
        is_on_network = bool(self._peer_host) and not _is_loopback(self._peer_host)
        advertised = {
            listener.flag: Advertised(
                *listener.advertised,
                is_local=is_on_network and _is_loopback(listener.host),
                may_be_shared=listener.name in SHAREABLE,
            )
            for listener in self._listeners
            if listener.advertised[1]
        }
        client_tls = client_tls_of(self._certificate)
        self._health.setup = NodeSetup(
            problems, self._shared, advertised, self._peer_host, FIXES, not IS_COMPILED, client_tls
        )
        for_clients = [listener for listener in self._listeners if listener.name not in (NATIVE, PEER)]
        discouraged = [listener.name for listener in for_clients if not listener.has_passed]
        if self._redis_host and self._certificate is not None and self._certificate.refusal_at(self._redis_host):
            discouraged.append(REDIS)
        self._discourage(discouraged, client_tls)


def client_tls_of(certificate: Certificate | None) -> ClientTls:
    if certificate is None:
        return ClientTls()
    *intermediates, authority = certificate.contexts.issuers
    requires_certificate = certificate.contexts.accept.verify_mode == ssl.CERT_REQUIRED
    return ClientTls(authority, tuple(intermediates), requires_certificate)


def _problems_of(listener: _Listener) -> Iterator[Problem]:
    if refusal := listener.refusal:
        who, flag = ("other nodes", "--peer-tls-cert") if listener.name == PEER else ("clients", "--tls-cert")
        yield Problem(
            f"{who} that connect to {listener.host} refuse its certificate: {refusal}",
            f"if that address is right, replace {flag} with a valid certificate for it, and its intermediates",
        )
    if listener.last_failure is not None and listener.failures >= FAILURES_REPORTED:
        yield listener.last_failure


def _reload_problem(certificate: Certificate) -> Problem:
    return Problem(
        f"it still uses its old {certificate.name} certificate: {certificate.reload_error}",
        "correct the files before you restart the node",
    )


def _is_loopback(host: str) -> bool:
    return is_loopback(host, resolve=lambda name: iter(()))  # a lookup would block the event loop
