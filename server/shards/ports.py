"""Reserves a host's ports, and gives each shard its addresses.

All shards accept on the configured client addresses. Each also has ports of its own, for peers and for the clients
that go to a partition's leader. The supervisor keeps them bound, so a shard that restarts gets the same ones.

A shard's own ports are a `step` above the configured ones:

    shard N's client port = configured client port + offset + N
    shard N's peer port   = configured peer port + 2 * offset + N    (shard 0 has the configured one itself)
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from plait.config.settings import SettingsError
from plait.wire.addresses import PORT_MAX, join_address
from server.startup.plan import OFFSET_SETTING, RABBITMQ_API, Address, Addresses

LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class Ports:
    def __init__(self, configured: Addresses, offset: int, count: int, numbers: Iterable[int]) -> None:
        """Bind all ports. Raises OSError or SettingsError.

        `offset` is --shard-port-offset, and `count` is --shards. `numbers` are the shards to run. Those from
        `count` on are left over from an earlier, higher --shards, and run only until their replicas have moved.
        """
        self.reserved: dict[Address, list[socket.socket]] = {}
        """The bound sockets of each listen address. A shard's own client address also has the shared sockets."""
        self._configured = configured
        self._offset = offset
        self._owners: dict[int, str] = {}
        """For each reserved port, the flags that chose it, to name them in an error."""
        self.shared = {name: self._reserve(name, address) for name, address in configured.clients.items()}
        """The address of each client protocol."""
        self._peer = self._reserve_peer()
        self._http = configured.http
        self._rabbitmq_api = configured.rabbitmq_api
        # If these ports are taken, the first shard reports that, and may run without them.
        if self._http is not None:
            with suppress(OSError):
                self._http = self._reserve("http", self._http)
        if self._rabbitmq_api is not None:
            with suppress(OSError):
                self._rabbitmq_api = self._reserve(RABBITMQ_API, self._rabbitmq_api)
        self.addresses = {number: self._reserve_for_shard(number, count) for number in numbers}

    def _reserve_peer(self) -> Address:
        try:
            return self._reserve("peer", self._configured.peer)
        except (OSError, SettingsError):
            if not self._configured.peer_optional:
                raise
        host, _ = self._configured.peer
        self._configured = replace(self._configured, peer=(host, 0))  # any free port
        return self._reserve("peer", self._configured.peer)

    def _reserve_for_shard(self, number: int, count: int) -> Addresses:
        configured = self._configured
        addresses = self._with_client_ports(number, count)
        first_advertised = _advertised(configured.peer_advertised, configured.peer, self._peer, step=0)
        if number == 0:
            return replace(
                addresses,
                peer=self._peer,
                peer_advertised=first_advertised,
                http=self._http,
                rabbitmq_api=self._rabbitmq_api,
            )
        host, first_port = self._peer
        local_host = LOOPBACK.get(host, host)
        step = 2 * self._offset + number
        # Without a configured address, advertise the local one. Its port 0 stands for the port that gets bound.
        peer, advertised = self._reserve_own(
            "peer", configured.peer, configured.peer_advertised or (local_host, 0), step
        )
        # This shard joins the cluster through shard 0. It tries the advertised address before the local one,
        # since TLS certificates name that.
        join = [(local_host, first_port)]
        if first_advertised is not None:
            join.insert(0, first_advertised)
        return replace(
            addresses,
            peer=peer,
            peer_advertised=advertised,
            peer_optional=False,
            http=None,
            rabbitmq_api=None,
            standalone=False,
            initial=None,
            join=join,
        )

    def _with_client_ports(self, number: int, count: int) -> Addresses:
        """Return the configured addresses, with one shard's listeners for clients."""
        configured = self._configured
        if number >= count:  # a leaving shard serves no clients
            return replace(
                configured,
                native=("127.0.0.1", 0),
                native_advertised=None,
                kafka={},
                amqp=None,
                sqs=None,
                redis=None,
            )
        step = self._offset + number if count > 1 else None  # a sole shard needs no client ports of its own
        native, native_advertised = self._for_clients("native", configured.native_advertised, step)
        kafka = {
            name: self._for_clients(name, advertised, step) for name, (_, advertised) in configured.kafka.items()
        }
        return replace(
            configured,
            native=native,
            native_advertised=native_advertised,
            kafka=kafka,  # type: ignore[arg-type]  # Kafka always advertises
            amqp=self.shared.get("amqp"),
            sqs=self.shared.get("sqs"),
            redis=self.shared.get("redis"),
        )

    def _for_clients(
        self, name: str, advertised: Address | None, step: int | None
    ) -> tuple[Address, Address | None]:
        """Return a shard's listen and advertised address. Without `step`, it has only the shared one."""
        configured = self._configured.clients[name]
        shared = self.shared[name]
        if step is None:
            return shared, _advertised(advertised, configured, shared, step=0)
        own, advertised = self._reserve_own(name, configured, advertised, step)
        # A shard listens on all sockets reserved under its address. So this makes it accept on the shared port.
        self.reserved[own] += self.reserved[shared]
        return own, advertised

    def _reserve_own(
        self, name: str, configured: Address, advertised: Address | None, step: int
    ) -> tuple[Address, Address | None]:
        """Reserve a port for one shard alone, and return its listen and advertised address.

        The port is `step` above the configured one, or any free port if the configured port or the offset is 0.
        """
        host, port = configured
        if self._offset != 0 and port != 0:
            own = self._reserve(OFFSET_SETTING, _shifted(configured, step), flag_prefix=f"{_flag(name)} plus ")
            return own, _advertised(advertised, configured, own, step)
        own = self._reserve(OFFSET_SETTING, (host, 0))
        if advertised is None:
            return own, None
        return own, _with_port_of(advertised, own)

    def _reserve(self, setting: str, address: Address, flag_prefix: str = "") -> Address:
        """Bind every IP address of the host, and return the address with its port chosen.

        An error names `flag_prefix` and then the flag of `setting`, as in "--peer plus --shard-port-offset".
        """
        host, port = address
        sockets = []
        owner = flag_prefix + _flag(setting)
        try:
            resolved = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            for family, _, _, _, (ip, _, *ipv6_fields) in resolved:
                if bound := _bind(family, (ip, port, *ipv6_fields)):
                    sockets.append(bound)
                    port = bound.getsockname()[1]  # if it was 0, the other addresses get the same free port
            if not sockets:
                raise OSError(errno.EADDRNOTAVAIL, "this system does not support the address family")
        except OSError as error:
            if error.errno == errno.EADDRINUSE and port in self._owners:
                flags = f"{self._owners[port]} and {owner}"
                raise SettingsError(f"{flags} both use port {port}; change one of them") from None
            # `filename` carries the setting's name and `filename2` the address, for the error message.
            raise OSError(error.errno, error.strerror, setting, None, join_address(*address)) from error
        self.reserved[host, port] = sockets
        self._owners[port] = owner
        return host, port


def _flag(setting: str) -> str:
    return "--" + setting.replace("_", "-")


def _advertised(advertised: Address | None, configured: Address, bound: Address, step: int) -> Address | None:
    """Return the address to advertise for a listener that was `configured` on one port and `bound` on another.

    If the advertised port is 0 or the configured one, it becomes the bound one. Any other is a port mapping, and
    is shifted by the same `step` as the listener, so that the operator can predict it.
    """
    if advertised is None:
        return None
    _, advertised_port = advertised
    _, configured_port = configured
    if advertised_port in (0, configured_port):
        return _with_port_of(advertised, bound)
    return _shifted(advertised, step)


def _with_port_of(address: Address, other: Address) -> Address:
    host, _ = address
    _, port = other
    return host, port


def _shifted(address: Address, step: int) -> Address:
    host, port = address
    if port + step > PORT_MAX:
        raise SettingsError(
            f"setting {OFFSET_SETTING}: port {port} + {step} is above {PORT_MAX}; lower one of them"
        )
    return host, port + step


def _bind(family: int, address: tuple[object, ...]) -> socket.socket | None:
    """Bind a port that only sockets with SO_REUSEPORT can share from now on. Return None for an unknown family.

    SO_REUSEPORT is set after binding. Otherwise a second broker could bind the first one's port unnoticed.
    """
    try:
        bound = socket.socket(family)
    except OSError as error:
        if error.errno == errno.EAFNOSUPPORT:
            return None
        raise
    if family == socket.AF_INET6:
        bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    has_fixed_port = address[1] != 0
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, has_fixed_port)  # for connections in TIME_WAIT
    bound.bind(address)
    if has_fixed_port:
        # Undo SO_REUSEADDR, which would let another program bind this port too. Linux remembers the option for
        # the port until a socket listens there, so listen for a moment.
        bound.listen()
        bound.shutdown(socket.SHUT_RD)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    return bound
