"""Reserves a host's ports, and gives each shard its addresses.

All shards accept on the configured client addresses. Each also has ports of its own, for peers and for the clients
that go to a partition's leader. The supervisor keeps them bound, so a shard that restarts gets the same ones.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from plait.config.settings import SettingsError
from plait.server.startup.plan import OFFSET_SETTING, RABBITMQ_API, Address, Addresses
from plait.wire.addresses import PORT_MAX, join_address

LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1"}


class Ports:
    def __init__(self, configured: Addresses, offset: int, count: int, numbers: Iterable[int]) -> None:
        """`numbers` includes the shards from `count` on, which are leaving. Raises OSError or SettingsError."""
        self.reserved: dict[Address, list[socket.socket]] = {}
        """The sockets on whose addresses a listener accepts, by its own address."""
        self._configured = configured
        self._offset = offset
        self._owners: dict[int, str] = {}
        """The flags that gave each port."""
        self.shared = {name: self._reserve(name, address) for name, address in configured.clients.items()}
        """The address of each client protocol."""
        self._peer = self._reserve_peer()
        self._http, self._api = configured.http, configured.rabbitmq_api
        with suppress(OSError):  # the first shard reports it, and may run without HTTP
            self._http = self._http and self._reserve("http", self._http)
        with suppress(OSError):
            self._api = self._api and self._reserve(RABBITMQ_API, self._api)
        self.addresses = {number: self._of_shard(number, count) for number in numbers}

    def _reserve_peer(self) -> Address:
        try:
            return self._reserve("peer", self._configured.peer)
        except (OSError, SettingsError):
            if not self._configured.peer_optional:
                raise
        self._configured = replace(self._configured, peer=(self._configured.peer[0], 0))
        return self._reserve("peer", self._configured.peer)

    def _of_shard(self, number: int, count: int) -> Addresses:
        configured, shared = self._configured, self.shared
        found = replace(configured, amqp=shared.get("amqp"), sqs=shared.get("sqs"), redis=shared.get("redis"))
        if number >= count:  # it only hands over its replicas
            found = replace(found, native=("127.0.0.1", 0), native_advertised=None, kafka={})
            found = replace(found, amqp=None, sqs=None, redis=None)
        else:
            step = self._offset + number if count > 1 else None
            native, advertised = self._for_clients("native", configured.native_advertised, step)
            kafka = {name: self._for_clients(name, at, step) for name, (_, at) in configured.kafka.items()}
            found = replace(found, native=native, native_advertised=advertised, kafka=kafka)  # type: ignore[arg-type]  # Kafka always advertises
        host = configured.peer[0]
        first = _advertised(configured.peer_advertised, configured.peer, self._peer, 0)
        if number == 0:
            return replace(found, peer=self._peer, peer_advertised=first, http=self._http, rabbitmq_api=self._api)
        step = 2 * self._offset + number
        local = LOOPBACK.get(host, host)
        peer, advertised = self._own("peer", configured.peer, configured.peer_advertised or (local, 0), step)
        found = replace(
            found, peer=peer, peer_advertised=advertised, peer_optional=False, http=None, rabbitmq_api=None
        )
        # A certificate names the advertised host, and rarely the loopback address.
        return replace(
            found, standalone=False, initial=None, join=[*filter(None, [first]), (local, self._peer[1])]
        )

    def _for_clients(
        self, name: str, advertised: Address | None, step: int | None
    ) -> tuple[Address, Address | None]:
        """Return a shard's listen and advertised address. Without `step`, it has only the shared one."""
        configured, shared = self._configured.clients[name], self.shared[name]
        if step is None:
            return shared, _advertised(advertised, configured, shared, 0)
        own, advertised = self._own(name, configured, advertised, step)
        self.reserved[own] += self.reserved[shared]
        return own, advertised

    def _own(
        self, name: str, configured: Address, advertised: Address | None, step: int
    ) -> tuple[Address, Address | None]:
        host, port = configured
        if self._offset and port:
            own = self._reserve(OFFSET_SETTING, _shifted(configured, step), f"{_flag(name)} plus ")
            return own, _advertised(advertised, configured, own, step)
        own = self._reserve(OFFSET_SETTING, (host, 0))
        return own, advertised and (advertised[0], own[1])

    def _reserve(self, setting: str, address: Address, base: str = "") -> Address:
        """Bind every IP address of the host, and return the address with its port chosen."""
        (host, port), sockets, owner = address, [], base + _flag(setting)
        try:
            for family, *_, found in socket.getaddrinfo(
                host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            ):
                if bound := _bind(family, (found[0], port, *found[2:])):
                    sockets.append(bound)
                    port = bound.getsockname()[1]
            if not sockets:
                raise OSError(errno.EADDRNOTAVAIL, "this system does not support the address family")
        except OSError as error:
            if error.errno == errno.EADDRINUSE and port in self._owners:
                flags = f"{self._owners[port]} and {owner}"
                raise SettingsError(f"{flags} both use port {port}; change one of them") from None
            raise OSError(error.errno, error.strerror, setting, None, join_address(*address)) from error
        self.reserved[host, port], self._owners[port] = sockets, owner
        return host, port


def _flag(setting: str) -> str:
    return "--" + setting.replace("_", "-")


def _advertised(advertised: Address | None, configured: Address, bound: Address, step: int) -> Address | None:
    """Shift an advertised port as the listener's was, so that port mappings are predictable."""
    if advertised is None:
        return None
    return (advertised[0], bound[1]) if advertised[1] in (0, configured[1]) else _shifted(advertised, step)


def _shifted(address: Address, step: int) -> Address:
    if address[1] + step > PORT_MAX:
        raise SettingsError(
            f"setting {OFFSET_SETTING}: port {address[1]} + {step} is above {PORT_MAX}; lower one of them"
        )
    return address[0], address[1] + step


def _bind(family: int, address: tuple[object, ...]) -> socket.socket | None:
    """Bind a port that only sockets with SO_REUSEPORT can share from now on. Return None for an unknown family.

    The option is set last, or a second broker could join the first one's port unnoticed.
    """
    try:
        bound = socket.socket(family)
    except OSError as error:
        if error.errno == errno.EAFNOSUPPORT:
            return None
        raise
    if family == socket.AF_INET6:
        bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, bool(address[1]))  # for connections in TIME_WAIT
    bound.bind(address)
    if address[1]:  # Linux remembers SO_REUSEADDR for the port until a socket listens on it
        bound.listen()
        bound.shutdown(socket.SHUT_RD)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    return bound
