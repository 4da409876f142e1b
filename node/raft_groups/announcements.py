"""Announcements: each node tells its peers its gateway addresses and the Raft groups that it has begun to lead.

Clients that connect to leaders, such as Kafka's, need both from any node. The state is not replicated: a node
sends all of it again after a reconnect. Nodes send nothing until one of them advertises an address.

A *round* is one run of `handle`, which `_schedule` arranges. It sends an announcement to each peer that needs one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any

from msgspec import Struct, convert, field, to_builtins

from cluster.catalogue.machine import Catalogue
from cluster.placement.leader_lookup import Leader, LeaderTable
from node.raft_groups.client_tls import ClientTls, outliers
from node.raft_groups.missing_listeners import MissingListener
from plait.wire.addresses import is_dns_name
from plait.wire.errors import BadRequest
from replication.group.driver import Group
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.actor import Actor, ActorScheduler
from replication.runtime.peer_messages import Message, acknowledged, parse
from replication.runtime.promise import Promise

CHANNEL = "announce"
"""Peer channel for announcements."""
TIMEOUT_MS = 2_000
RETRY_MS = 200
PEERS_PER_MS = 2
"""After a round, a node pauses 1 ms for every this many peers that it has told, so that changes are batched."""
LISTED_MS = 10_000
"""How long a lost node stays in the list of brokers. librdkafka 2.16 hangs in `send_offsets_to_transaction` if its
group coordinator leaves that list before it has looked up the new one.
"""
LEADERSHIPS_MAX = 2_000
"""Maximum leaderships in one announcement, which must fit in a request header."""

Address = tuple[str, int]


class Announce(Message):
    IGNORES_EXTRA = True
    addresses: list[tuple[str, str, int]]
    """The (name, host, port) of each of the sender's listeners."""
    leaderships: list[tuple[int, int]]
    """The (Raft group, term) of the leaderships that the receiver has not been told yet."""
    wants_everything: bool
    """Whether the receiver must announce its whole state again."""
    is_starting: object = False
    """True until the sender has opened its listeners. Parsing accepts any other value, which counts as False."""
    discouraged: list[str] = []  # noqa: RUF012 - a default of a Struct is copied
    """The listeners that have not passed the sender's check of itself."""
    client_tls: list[Any] = []  # noqa: RUF012 - likewise
    """The fields of the sender's `ClientTls`."""


class _Outbox(Struct):
    """What one peer has not acknowledged yet."""

    groups: dict[int, None] = field(default_factory=dict)
    """The Raft groups whose leadership is still to be announced."""
    due: bool = True
    """Whether an announcement must be sent. The first is due even without `groups`, for the addresses."""
    in_flight: bool = False


class Announcements(Actor):
    """Sends this node's announcements and records those of its peers."""

    def __init__(
        self,
        scheduler: ActorScheduler,
        peers: Peers,
        catalogue: Catalogue,
        group_of: Callable[[int], Group | None],
    ) -> None:
        """`group_of` returns a group's local replica."""
        super().__init__(scheduler, "announcements")
        self.node_id = peers.identity.node_id
        self.is_up = peers.is_up
        self._peers = peers
        self._catalogue = catalogue
        self._group_of = group_of
        self._addresses: dict[int, dict[str, Address]] = {self.node_id: {}}  # node -> listener name -> address
        self._current = {self.node_id}  # nodes that have announced since they last went down
        self._led: dict[int, int] = {}  # the term of each Raft group that this node leads
        self._leaders = LeaderTable()  # the leaderships that peers have announced
        self._outboxes: dict[int, _Outbox] = {}
        """Each peer's outbox. Removing one makes `handle` send that peer everything again."""
        self._missing: dict[str, MissingListener] = {}  # for each local listener, warns of nodes that lack it
        self._listed_until_ns: dict[int, int] = {}  # when each node that went down leaves the list of brokers
        self._starting = {self.node_id: True}  # whether each node has yet to open its listeners
        self._discouraged: dict[int, list[str]] = {}  # by node
        self._client_tls: dict[int, ClientTls] = {}  # by node
        self._tls_outliers: set[int] = set()
        self._next_round_ns = 0
        peers.serve(CHANNEL, self._on_announcement)
        peers.on_node.append(self._node_changed)

    def advertise(self, listener: str, address: Address) -> None:
        """Announce the address at which clients reach one of this node's listeners."""
        self._addresses[self.node_id][listener] = address
        self._missing[listener] = MissingListener(listener)
        self._outboxes.clear()  # so that every peer is told again
        self._schedule()

    def listeners_opened(self) -> None:
        """Announce that this node has opened all its listeners, so peers can warn about those it lacks."""
        self._starting[self.node_id] = False
        self._outboxes.clear()
        self._schedule()

    def discourage(self, listeners: list[str], client_tls: ClientTls) -> None:
        """Announce the listeners to which clients should be sent only if no node has a better one.

        The same holds for all of this node's listeners if its `client_tls` differs from that of most nodes.
        """
        is_same = listeners == self._discouraged.get(self.node_id)
        if not is_same or client_tls != self._client_tls.get(self.node_id):
            self._discouraged[self.node_id] = listeners
            self._note_client_tls(self.node_id, client_tls)
            self._outboxes.clear()
            self._schedule()

    def _note_client_tls(self, node: int, client_tls: ClientTls) -> None:
        if self._client_tls.get(node) != client_tls:
            self._client_tls[node] = client_tls
            self._find_tls_outliers()

    def _find_tls_outliers(self) -> None:
        members = {member.node_id for member in self._catalogue.nodes()} | self._current
        self._tls_outliers = outliers({node: tls for node, tls in self._client_tls.items() if node in members})

    def address(self, node: int, listener: str) -> Address | None:
        """Return a listener's address, or None if the node is down, lacks it, or clients should avoid it."""
        return self.last_address(node, listener) if node in self._current else None

    def recent_address(self, node: int, listener: str) -> Address | None:
        """Like `address`, but also for a node that went down less than LISTED_MS ago."""
        is_recent = self.scheduler.clock.monotonic_ns() < self._listed_until_ns.get(node, 0)
        return self.last_address(node, listener) if is_recent else self.address(node, listener)

    def last_address(self, node: int, listener: str) -> Address | None:
        """Like `address`, but also for a node that is down."""
        if self._is_discouraged(node, listener) and any(self._is_sound(each, listener) for each in self._current):
            return None
        return self._addresses.get(node, {}).get(listener)

    def listener_hosts(self, listener: str) -> dict[int, Address | None]:
        """Return the `last_address` of each host, up or down, unless it is known to lack the listener."""
        return {
            host.node_id: self.last_address(host.node_id, listener)
            for host in self._catalogue.hosts()
            if self._starting.get(host.node_id, True) or listener in self._addresses[host.node_id]
        }

    def _is_discouraged(self, node: int, listener: str) -> bool:
        return node in self._tls_outliers or listener in self._discouraged.get(node, ())

    def _is_sound(self, node: int, listener: str) -> bool:
        return listener in self._addresses[node] and not self._is_discouraged(node, listener)

    def may_use_dns(self, node: int) -> bool:
        """Return whether a node gives Kafka's clients a DNS name. If that is unknown, whether any node does."""
        announced = self._addresses.get(node)
        candidates = [announced] if announced else self._addresses.values()
        return any(
            name.startswith("kafka") and is_dns_name(host)
            for addresses in candidates
            for name, (host, _) in addresses.items()
        )

    def leader(self, group: int) -> Leader:
        """Return a group's leader in the latest known term. Its node id is 0 if it is unknown or down.

        A leader stays in place during the election of its successor, and forwards its clients' requests. A client
        that heard of no leader would back off for much longer than that election takes.
        """
        node = 0
        term = 0
        own = self._group_of(group)
        if own is not None and not own.failure:
            node = own.leader_node
            term = own.term
            own.expedite_election()  # the client sends no request until it learns of a leader
        announced = self._leaders.leader(group)
        if announced is not None and (announced.term > term or (announced.term == term and not node)):
            node = announced.node_id
            term = announced.term
        elif own is not None and (led_term := own.handed_over_term()):
            return Leader(self.node_id, led_term)
        elif announced is not None and announced.term == term - 1 and not node and self.is_up(announced.node_id):
            return announced
        return Leader(node if self.is_up(node) else 0, term)

    def on_leadership(self, group: Group, leads: bool) -> None:
        if not leads:
            self._led.pop(group.group, None)
            return
        self._led[group.group] = group.term
        self._leaders.invalidate(group.group, group.term)
        for outbox in self._outboxes.values():
            outbox.groups[group.group] = None
            outbox.due = True
        self._schedule()

    def forget(self, groups: tuple[int, ...]) -> None:
        """Forget the Raft groups of a deleted topic."""
        for group in groups:
            self._leaders.forget(group)
            self._led.pop(group, None)

    def handle(self, messages: list[Any]) -> None:
        """Send each peer what it lacks, with one announcement in flight per peer."""
        self._check_listeners()
        self._find_tls_outliers()  # a node may have left the cluster
        peers_told = 0
        for node in self._peers.nodes_up():
            outbox = self._outboxes.get(node)
            if outbox is None:
                outbox = _Outbox(dict.fromkeys(self._led))
                self._outboxes[node] = outbox
            if outbox.due and not outbox.in_flight:
                self._send(node, outbox)
                peers_told += 1
        pause_ms = peers_told // PEERS_PER_MS
        self._next_round_ns = self.scheduler.clock.monotonic_ns() + pause_ms * 1_000_000

    def _check_listeners(self) -> None:
        """Warn about running nodes that lack a listener which this node has."""
        now_ms = self.scheduler.clock.monotonic_ns() // 1_000_000
        for listener, missing in self._missing.items():
            names = []
            for node in self._catalogue.nodes():
                # A host runs `shards` nodes, numbered from 0 by `shard`. A node beyond that count is leaving,
                # and opens no listeners.
                serves_clients = node.shard < node.shards
                has_listener = listener in self._addresses.get(node.node_id, ())
                if serves_clients and not has_listener and self._has_started(node.node_id):
                    names.append(f"{node.node_id} ({node.name})")
            # `update` logs a change of `names` only after a grace period, and returns the time that is left of it.
            if wait_ms := missing.update(names, now_ms):
                self._schedule(wait_ms)

    def _has_started(self, node: int) -> bool:
        """Return whether a node is up and has finished opening its listeners."""
        return node in self._current and self.is_up(node) and not self._starting.get(node)

    def _send(self, node: int, outbox: _Outbox) -> None:
        groups = list(islice(outbox.groups, LEADERSHIPS_MAX))
        for group in groups:
            del outbox.groups[group]
        outbox.due = bool(outbox.groups)
        outbox.in_flight = True
        addresses = [(name, host, port) for name, (host, port) in self._addresses[self.node_id].items()]
        leaderships = [(group, self._led[group]) for group in groups if group in self._led]
        wants_everything = node not in self._current  # this node has yet to get that peer's state
        is_starting = self._starting[self.node_id]
        discouraged = self._discouraged.get(self.node_id, [])
        client_tls = to_builtins(self._client_tls.get(self.node_id, []))
        head = Announce(addresses, leaderships, wants_everything, is_starting, discouraged, client_tls).to_head()
        self._peers.call(node, CHANNEL, head, timeout_ms=TIMEOUT_MS).then(partial(self._on_response, node, outbox))

    def _on_response(self, node: int, outbox: _Outbox, done: Promise[ReceivedResponse]) -> None:
        outbox.in_flight = False
        if done.error is not None:
            self._outboxes.pop(node, None)  # so that the peer is told everything again
            self._schedule(RETRY_MS)
        elif outbox.due:
            self._schedule()

    def _on_announcement(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        announcement = parse(head, Announce)
        if announcement is None:
            raise BadRequest(f"unknown announcement {head!r:.60} on channel {CHANNEL}")
        is_starting = announcement.is_starting is True
        addresses = {name: (host, port) for name, host, port in announcement.addresses}
        has_changed = (
            node not in self._current
            or self._starting.get(node) != is_starting
            or self._addresses.get(node) != addresses
        )
        self._starting[node] = is_starting
        self._addresses[node] = addresses
        self._discouraged[node] = announcement.discouraged
        self._current.add(node)
        if announcement.client_tls:
            self._note_client_tls(node, convert(announcement.client_tls, ClientTls))
        for group, term in announcement.leaderships:
            if not self._catalogue.group_is_deleted(group):
                self._leaders.confirm(group, node, term)
        if announcement.wants_everything:
            self._outboxes.pop(node, None)
        if announcement.wants_everything or has_changed:
            self._schedule()
        return acknowledged()

    def _node_changed(self, node: int, up: bool) -> None:
        """Start over with a peer that went down or came up, since it may have restarted with other addresses."""
        self._outboxes.pop(node, None)
        if not up and node in self._current:
            self._current.remove(node)
            self._listed_until_ns[node] = self.scheduler.clock.monotonic_ns() + LISTED_MS * 1_000_000
        self._schedule()

    def _schedule(self, wait_ms: int = 0) -> None:
        """Have `handle` run after `wait_ms` and the pause between rounds, unless it is already due sooner."""
        when_ns = max(self.scheduler.clock.monotonic_ns() + wait_ms * 1_000_000, self._next_round_ns)
        any_node_advertises = any(self._addresses.values())
        if any_node_advertises and (self.alarm_ns is None or when_ns < self.alarm_ns):
            self.scheduler.alarm(when_ns, self, None)
