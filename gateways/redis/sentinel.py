"""Sentinel's discovery commands. Every node serves every key, so the *master* is only where clients are sent.

It is the node that leads the catalogue. All nodes agree on that one, it has a majority, and it changes only when
its node stops, fails, drains or is slow.
"""

from __future__ import annotations

from hashlib import sha1

from gateways.redis.errors import RedisError
from gateways.redis.pubsub import CHANNEL, PATTERN, Subscriber
from gateways.redis.replies import NULL_ARRAY, Reply
from gateways.redis.server_mode import HANDSHAKE_MS, ServerMode
from gateways.redis.session import OUT_OF_TOUCH, Context, Request, Session
from gateways.redis.table import Command, Handlers
from node.broker import SubscriptionKind
from node.broker.redis.pubsub import SENTINEL_FOUND, SWITCH_MASTER
from node.broker.topology import Endpoint
from plait.wire.errors import Unavailable

LISTENER = "redis"
POLL_MS = 25
ELECTION_MS = 3_000
"""How long a question waits for a master. A node that then knows none may be cut off."""
CLIENT_HOSTS_MAX = 10_000
_INTERNAL_NAMESPACE = "/sentinel"
"""No client can use this name."""
_CLIENT_HOSTS_CHANNEL = b"client hosts"

Address = tuple[str, int]


class Sentinel:
    """Follows the master, and tells this node's clients when it changes."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._topology = context.node.topology
        self._fence = context.node.streams.fence
        self._master: Endpoint | None = None
        """The latest one, also while there is none."""
        self._is_following = False
        self._demoted_ns = 0
        self._client_hosts: set[str] = set()
        """The machines on which a client has asked any node for the master."""
        self._shared_hosts: set[str] = set()
        """Those that this node has told the others about since the master changed."""
        self._undecided: set[Session] = set()
        """The connections that have just sent SENTINEL MASTERS, and may yet turn out to be probing."""

    def start(self) -> None:
        self._context.node.pubsub.subscribe(
            _INTERNAL_NAMESPACE, CHANNEL, _CLIENT_HOSTS_CHANNEL, self._on_client_host
        )
        self._context.on_sentinel_client = self._follow

    def _follow(self) -> None:
        """Begin to look for changes, which is needless until a client uses Sentinel."""
        if not self._is_following:
            self._is_following = True
            self._update()
            self._context.node.tasks.spawn("redis sentinel", self._keep_updating)

    async def master_for(self, session: Session) -> Endpoint | None:
        """Return the master, and treat the connections from the session's machine as Sentinel's clients."""
        master = await self._wait_for_master()
        if master is not None:
            self._share_client_host(session.peer_host)
        return master

    async def listed_master(self, session: Session) -> Endpoint | None:
        """Like `master_for`, unless the client only probes for the server's type (`server_mode.py`)."""
        mode = session.state(ServerMode)
        if mode.is_ordinary() or mode.is_decided:
            return self._current_master()
        if not mode.is_anonymous():
            return await self.master_for(session)
        master = await self._wait_for_master()
        mode.may_be_probing = True
        if master is not None and session.peer_host not in self._shared_hosts and session not in self._undecided:
            self._undecided.add(session)
            self._context.node.tasks.spawn("redis sentinel client", self._share_unless_probing, session)
        return master

    async def _share_unless_probing(self, session: Session) -> None:
        """Before version 5, redis-py gives no name and finds the master with nothing but SENTINEL MASTERS."""
        mode = session.state(ServerMode)
        await self._context.env.clock.sleep_ms(HANDSHAKE_MS)
        self._undecided.remove(session)
        if not mode.is_decided:
            self._share_client_host(session.peer_host)

    async def _wait_for_master(self) -> Endpoint | None:
        self._follow()
        for _ in range(ELECTION_MS // POLL_MS):
            if master := self._update():
                return master
            await self._context.env.clock.sleep_ms(POLL_MS)
        return None

    def count(self) -> int:
        """Count the Sentinels, including this one and those that are down."""
        return max(1, len(self._context.node.listener_hosts(LISTENER)))  # a removed node is not listed

    def others(self) -> list[Endpoint]:
        """List the other Sentinels, up or down, whose address is known and fit for clients."""
        by_address = {
            address: Endpoint(node_id, *address, rack="")
            for node_id, address in self._context.node.listener_hosts(LISTENER).items()
            if address is not None
        }
        by_address.pop(self._context.advertised, None)
        return list(by_address.values())

    def is_left_behind(self, session: Session) -> bool:
        """Return whether a connection may have been made to this node as the master, which it no longer is."""
        if session.peer_host not in self._client_hosts or session.created_ns > self._demoted_ns:
            return False
        return not _is_for_discovery(session) and not self._is_here(self._master)

    async def _keep_updating(self) -> None:
        polls_without_master = 0
        while True:
            await self._context.env.clock.sleep_ms(POLL_MS)
            polls_without_master = 0 if self._update() else polls_without_master + 1
            if polls_without_master == ELECTION_MS // POLL_MS:
                self._fence.close()
            if self._fence.is_closed():
                self._drop_clients()
            elif self._topology.is_being_removed():
                self._send_clients_away()

    def _is_fenced(self, session: Session) -> bool:
        return self._fence.is_closed() and session.peer_host in self._client_hosts

    def _drop_clients(self) -> None:
        for session in list(self._context.sessions.values()):
            is_answering = session.last_command.startswith("SENTINEL")  # it is told that there is no master
            if session.peer_host in self._client_hosts and not is_answering:
                session.disconnect(OUT_OF_TOUCH)

    def _send_clients_away(self) -> None:
        for session in list(self._context.sessions.values()):
            if self.is_left_behind(session):
                session.finish(Unavailable("this node is being removed, and no longer the master"))

    def _current_master(self) -> Endpoint | None:
        node_id = self._topology.controller(LISTENER)
        return next((each for each in self._topology.endpoints(LISTENER) if each.node_id == node_id), None)

    def _update(self) -> Endpoint | None:
        previous = self._master
        master = self._current_master()
        if master is None:
            return None
        self._master = master
        if previous is not None and _address(previous) != _address(master):
            self._shared_hosts.clear()
            if self._is_here(previous):
                self._demoted_ns = self._context.env.clock.monotonic_ns()
            self._announce_switch(previous, master)
        return master

    def _announce_switch(self, previous: Endpoint, master: Endpoint) -> None:
        addresses = f"{previous.host} {previous.port} {master.host} {master.port}"
        messages = [f"{name} {addresses}".encode() for name in self._context.sentinel_names]
        run_id = _run_id(self._context, master)
        address = f"{master.host} {master.port}"
        sentinels = [f"sentinel {run_id} {address} @ {name} {address}" for name in self._context.sentinel_names]
        for session in list(self._context.sessions.values()):
            for kind, subscription in self._subscriptions_to_switches(session):
                for message in messages:
                    session.state(Subscriber).deliver(kind, subscription, SWITCH_MASTER, message)
            # node-redis misspells +switch-master, but looks for the master after any other event.
            if session.subscribed and SENTINEL_FOUND in session.broker.pubsub.subscriptions[PATTERN]:
                for sentinel in sentinels:
                    session.state(Subscriber).deliver(PATTERN, SENTINEL_FOUND, SENTINEL_FOUND, sentinel.encode())

    def _subscriptions_to_switches(self, session: Session) -> list[tuple[SubscriptionKind, bytes]]:
        """Lettuce subscribes to `*`. An application that does so without Sentinel does not expect these events."""
        if not session.subscribed:
            return []
        found = [(CHANNEL, SWITCH_MASTER)] if _has_switch_channel(session) else []
        if session.peer_host in self._client_hosts and b"*" in session.broker.pubsub.subscriptions[PATTERN]:
            found.append((PATTERN, b"*"))
        return found

    def _share_client_host(self, host: str) -> None:
        if host not in self._shared_hosts:
            _add_bounded(self._shared_hosts, host)
            self._context.node.pubsub.publish(_INTERNAL_NAMESPACE, CHANNEL, _CLIENT_HOSTS_CHANNEL, host.encode())

    def _on_client_host(self, kind: SubscriptionKind, name: bytes, channel: bytes, host: bytes) -> bool:
        _add_bounded(self._client_hosts, host.decode())
        self._fence.is_enabled = True
        self._context.is_fenced = self._is_fenced
        self._follow()
        return True

    def _is_here(self, endpoint: Endpoint | None) -> bool:
        return endpoint is not None and _address(endpoint) == self._context.advertised


def _add_bounded(hosts: set[str], host: str) -> None:
    if len(hosts) >= CLIENT_HOSTS_MAX:
        hosts.clear()
    hosts.add(host)


def _is_for_discovery(session: Session) -> bool:
    return session.last_command.startswith("SENTINEL") or _has_switch_channel(session)


def _has_switch_channel(session: Session) -> bool:
    return session.subscribed and SWITCH_MASTER in session.broker.pubsub.subscriptions[CHANNEL]


def _address(endpoint: Endpoint) -> Address:
    return endpoint.host, endpoint.port


async def master_address(request: Request) -> Reply:
    if not _is_known(request):
        return NULL_ARRAY
    master = await request.session.context.shared(Sentinel).master_for(request.session)
    return NULL_ARRAY if master is None else [master.host, str(master.port)]


async def masters(request: Request) -> Reply:
    context = request.session.context
    master = await context.shared(Sentinel).listed_master(request.session)
    if master is None:
        return []
    return [_describe_master(request, master, name) for name in context.sentinel_names]


async def master(request: Request) -> Reply:
    name = _known_name(request)
    master = await request.session.context.shared(Sentinel).master_for(request.session)
    if master is None:
        raise RedisError("this node reaches no majority of the cluster; ask another", "MASTERDOWN")
    return _describe_master(request, master, name)


def _describe_master(request: Request, master: Endpoint, name: str) -> dict[str, str]:
    sentinels = request.session.context.shared(Sentinel).count()
    return _describe(request, master, "master") | {
        "name": name,
        "role-reported": "master",
        "num-slaves": "0",
        "num-other-sentinels": str(sentinels - 1),
        "quorum": str(sentinels // 2 + 1),
    }


def sentinels(request: Request) -> Reply:
    _known_name(request)
    is_up = request.session.node.topology.is_up
    return [
        _describe(request, each, "sentinel" if is_up(each.node_id) else "s_down,sentinel,disconnected")
        for each in request.session.context.shared(Sentinel).others()
    ]


def replicas(request: Request) -> Reply:
    """List none. Clients check that a listed replica calls itself one, and would then refuse to write to it."""
    _known_name(request)
    return []


def _describe(request: Request, endpoint: Endpoint, flags: str) -> dict[str, str]:
    run_id = _run_id(request.session.context, endpoint)
    return {"name": run_id, "ip": endpoint.host, "port": str(endpoint.port), "runid": run_id, "flags": flags}


def _run_id(context: Context, endpoint: Endpoint) -> str:
    identity = f"{context.node.cluster_id}/{endpoint.node_id}"
    return sha1(identity.encode(), usedforsecurity=False).hexdigest()  # has the 40 digits of Redis's ids


def _is_known(request: Request) -> bool:
    return request.args[2].decode(errors="replace") in request.session.context.sentinel_names


def _known_name(request: Request) -> str:
    if not _is_known(request):
        raise RedisError("No such master with that name")
    return request.args[2].decode()


HANDLERS: Handlers = {
    "SENTINEL GET-MASTER-ADDR-BY-NAME": Command(master_address, 3),
    "SENTINEL MASTERS": Command(masters, 2),
    "SENTINEL MASTER": Command(master, 3),
    "SENTINEL SENTINELS": Command(sentinels, 3),
    "SENTINEL REPLICAS": Command(replicas, 3),
    "SENTINEL SLAVES": Command(replicas, 3),
    "ROLE": Command(lambda request: ["master", 0, []], 1),
}
