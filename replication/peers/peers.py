"""The peer transport: listens for other nodes and routes Raft messages and RPCs over one link per node.

A link has two *kinds* of connection: control and bulk. Each is used only after a handshake, which proves the
cluster secret if there is one. A removed node is refused.

A link has its own heartbeats, apart from those of the Raft groups, and can stop them while idle:
- To *watch* a peer is to exchange link heartbeats with it. A link between shards is *quiet* while it has none.
- A peer is *late* if it is down or its heartbeats are overdue. Other shards then watch it too (host_watch.py).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import structlog
import trio

from plait.wire.errors import PlaitError, Unavailable
from replication.peers.acceptor import Acceptor
from replication.peers.auth import ACCEPTOR, Authenticator, ClusterKey
from replication.peers.campaign_scheduler import CampaignScheduler
from replication.peers.campaigns import CampaignLimiter
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.connection import Connection
from replication.peers.counters import Counters
from replication.peers.heartbeats import QuiescedGroups
from replication.peers.host_watch import HostWatch
from replication.peers.incarnations import Incarnation
from replication.peers.join import Join, Joined
from replication.peers.link import PeerLink
from replication.peers.node_events import GroupMember, NodeEvents
from replication.peers.protocol import (
    CONTROL,
    NODE_REMOVED,
    STALE_DISK,
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    RemoteRefusal,
    check_hello,
)
from replication.peers.settings import PeerSettings
from replication.raft.messages import Append, Message, VoteRequest
from replication.runtime import peer_messages
from replication.runtime.actor import ActorScheduler, MailboxFull
from replication.runtime.environment import NS_PER_MS, Buffer, Environment, Stream
from replication.runtime.promise import Promise, rejected

_logger = structlog.get_logger("plait.peers")

BUSY_CHANNEL = "busy"

SAVE_RETRY_MS = 1_000
CATALOGUE_GROUP = 0
EARLY_VOTES_KEPT = 1_024
"""Most pre-vote requests kept for groups that this node has yet to open. Losing one costs an election timeout."""
PROCESS_BITS = 62
"""Size of the random id that identifies a process."""

Handler = Callable[[int, list[Any], memoryview], Promise[Response]]
"""Request handler: takes (node, header, payload) and returns a promise of (header, payload)."""


class Busy(peer_messages.Message):
    """Announces on BUSY_CHANNEL that the sender handles a large input, and may be silent for `busy_ms`."""


class _SharedIdleGroups(NamedTuple):
    """The idle Raft groups that this node shares with one peer."""

    led_here: QuiescedGroups
    led_there: QuiescedGroups


class Peers:
    """Links to the other nodes of the cluster. Sending never blocks; undeliverable messages are dropped."""

    __slots__ = (
        "__dict__",  # lets a test intercept the traffic of one node
        "_acceptor",
        "_campaigns",
        "_early_votes",
        "_events",
        "_handlers",
        "_initial_settings",
        "_key",
        "_links",
        "_members",
        "_next_busy_ns",
        "_quiesced_by_group",
        "_quiesced_by_node",
        "_refused_starts",
        "_removed",
        "_requires_key",
        "_scheduler",
        "_unsaved",
        "_up",
        "_wakes",
        "counters",
        "drops_entries",
        "eagerly_dialed",
        "environment",
        "hosts",
        "identity",
        "incarnations",
        "members_only",
        "on_join",
        "on_node",
        "on_other_cluster",
        "on_removed",
        "on_stale_disk",
        "process",
        "refusals",
        "save_incarnation",
        "secret_fingerprint",
        "settings",
        "withdrawn",
    )

    def __init__(
        self,
        environment: Environment,
        scheduler: ActorScheduler,
        identity: Identity,
        settings: PeerSettings | None = None,
        key: ClusterKey | None = None,
    ) -> None:
        """`key` authenticates handshakes. Without one, peers are not authenticated."""
        self.environment = environment
        self.identity = identity
        self.settings = settings or PeerSettings()
        self._initial_settings = self.settings
        self.counters = Counters()
        self.process = environment.random.getrandbits(PROCESS_BITS)
        self.incarnations: dict[int, Incarnation] = {}
        """Most recent known startup of each node. The caller must load the saved values before connecting."""
        self.save_incarnation: Callable[[int, Incarnation], Awaitable[None]] = _skip_save
        """Hook that saves a restarted peer's startup number and token before its connection is accepted."""
        self.members_only = False
        """Whether to refuse unknown nodes, except those whose id shows that they may have just joined."""
        self.on_stale_disk: Callable[[str], None] = lambda message: None
        """Called with the refusal message when a peer reports that this node's disk was rolled back."""
        self.on_removed: Callable[[str], None] = lambda message: None
        """Called with the refusal message when a peer reports that this node was removed from the cluster."""
        self.on_other_cluster: Callable[[Hello, bool], None] = lambda hello, is_authentic: None
        """Called with each HELLO from a node of another cluster, and whether it has passed authentication."""
        self.eagerly_dialed = 0
        """A node that is redialed without a growing delay while its address refuses connections, or 0."""
        self.on_join: Callable[[Join], Awaitable[Joined]] = _refuse_join
        """Hook that handles a join request. Raises Refusal."""
        self.on_node: list[Callable[[int, bool], None]] = []
        """Callbacks invoked with (node, up) as soon as a node comes up or goes down."""
        self.refusals: dict[int, str] = {}
        """Latest handshake refusal message for each node, cleared when the node connects."""
        self.withdrawn: set[int] = set()
        """Nodes, possibly including this one, that Raft groups treat as down because their disks hang."""
        self.drops_entries = False
        """Whether to drop appends because the disk cannot take them. Their leaders send them again."""
        self._unsaved: dict[int, Promise[None]] = {}  # peers whose incarnations are still being saved
        self._key = key
        self._requires_key: bool | None = None if self.settings.is_key_provisional else False
        """Whether an optional key is required all the same, or None until that is known."""
        self.secret_fingerprint = "" if key is None else key.fingerprint()
        self._scheduler = scheduler
        self._links: dict[int, PeerLink] = {}
        self.hosts = HostWatch(identity.node_id, self._watch)
        self._up: set[int] = set()
        self._members: dict[int, GroupMember] = {}  # Raft group -> its local replica
        self._early_votes: OrderedDict[int, tuple[int, VoteRequest]] = OrderedDict()  # group -> (sender, request)
        self._events = NodeEvents(scheduler, self._members)
        self._handlers: dict[str, Handler] = {BUSY_CHANNEL: self._on_busy}
        self._next_busy_ns = 0
        self.environment.turn.on_large_input = self.announce_busy
        self._removed: dict[int, None] = {}
        self._refused_starts: dict[tuple[int, int], str] = {}  # (node, number of its start) -> why
        self._quiesced_by_node: dict[int, _SharedIdleGroups] = {}
        self._quiesced_by_group: dict[int, list[QuiescedGroups]] = {}  # group -> the sets that contain it
        self._campaigns = CampaignScheduler(
            scheduler, CampaignLimiter(self.settings.campaigns_max, self.settings.campaign_ms * NS_PER_MS)
        )
        self._wakes = CampaignScheduler(
            scheduler, CampaignLimiter(self.settings.wakes_max, self.settings.wake_ms * NS_PER_MS)
        )
        self._acceptor = Acceptor(self)

    # listener

    async def listen(self, host: str, port: int) -> tuple[str, int]:
        """Start accepting peer connections and return the bound (host, port). Raises OSError."""
        listeners = await self.environment.network.listen(host, port)
        self._acceptor.start(listeners)
        return self.environment.network.address_of(listeners[0])

    def settle_key(self, is_required: bool) -> None:
        """Say whether peers need a provisional key."""
        assert self._requires_key is None, "the key must be provisional"
        self._requires_key = is_required
        if not is_required:  # other hosts will not have it
            self.secret_fingerprint = ""

    async def close(self) -> None:
        """Close the listeners, then the links, so that peers that redial see at once that this node is gone."""
        await self._acceptor.close()
        for node in sorted(self._links):
            self._links.pop(node).stop()
        self._events.stop()
        self._campaigns.stop()
        self._wakes.stop()

    # nodes

    def connect_to(self, node: int, host: str, port: int) -> None:
        """Maintain a link to a node at this address, replacing any previous address."""
        assert node != self.identity.node_id, "a node has no link to itself"
        self._removed.pop(node, None)
        link = self._links.get(node) or self._new_link(node)
        link.connect_to((host, port))

    def remove_node(self, node: int) -> None:
        """Close the link to a removed node and refuse its future connections."""
        self._removed[node] = None
        link = self._links.pop(node, None)
        if link is not None:
            link.stop()
        self.hosts.set_late(node, is_late=False)

    def refuse_start(self, node: int, start: int, reason: str) -> None:
        """Close and refuse the connections of a node's process with this start number. A later one may connect."""
        self._refused_starts[node, start] = reason
        link = self._links.get(node)
        if link is not None and link.up and self.last_incarnation(node).number == start:
            link.mark_down(reason)

    def _watch(self, node: int) -> None:
        """Resume heartbeats on the link to a node, if it is quiet."""
        link = self._links.get(node)
        if link is not None and link.is_quiet:
            link.watch()

    @property
    def silence_ms(self) -> int:
        return self.settings.silence_ms

    def extend_silence(self, extra_ms: int) -> None:
        """Allow this much more silence than the initial settings do, also on open connections."""
        self.settings = self._initial_settings.with_longer_silence(extra_ms)
        for link in self._links.values():
            link.use_settings(self.settings)

    def is_up(self, node_id: int) -> bool:
        """Return whether the node was heard from within `silence_ms`. The local node is always up."""
        link = self._links.get(node_id)
        return link.up if link is not None else node_id == self.identity.node_id

    def is_slow(self, node_id: int, since_ns: int) -> bool:
        """Return whether a node is connected, but what it sent after `since_ns` may not have been read yet."""
        link = self._links.get(node_id)
        return link is not None and link.is_slow(since_ns)

    def announce_busy(self) -> None:
        """Ask the peers not to take a stall for a failure."""
        now_ns = self.environment.clock.monotonic_ns()
        if now_ns >= self._next_busy_ns:
            self._next_busy_ns = now_ns + self.settings.beat_ms * NS_PER_MS
            for node in self.nodes_up():
                self.call(node, BUSY_CHANNEL, Busy().to_head(), timeout_ms=self.settings.silence_ms)

    def _on_busy(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        self._links[node].expect_silence()
        return peer_messages.acknowledged()

    def interrupted_ns(self, node_id: int) -> int:
        """Return the last time at which the peer `node_id` may have taken this node to be down."""
        if node_id not in self._links:
            # There is no such peer, as when the id is this node's own. Use the links that always have heartbeats
            # instead, and take the earliest of their times.
            return min((link.interrupted_ns() for link in self._always_watched()), default=0)
        # A quiet link does not notice if this process pauses. So also ask the link to this host's first shard,
        # which is never quiet.
        first_shard = self._links.get(self.hosts.first_shard)
        paused_ns = first_shard.paused_ns() if first_shard is not None else 0
        return max(self._links[node_id].interrupted_ns(), paused_ns)

    def paused_ns(self) -> int:
        """Return when this process last missed enough heartbeats to seem down, or 0."""
        return max((link.paused_ns() for link in self._always_watched()), default=0)

    def _always_watched(self) -> list[PeerLink]:
        return [link for node, link in self._links.items() if self.hosts.always_watches(node)]

    def is_connected(self, node_id: int) -> bool:
        """Return whether the control connection is open. A crash closes it a moment before `is_up` changes."""
        link = self._links.get(node_id)
        return link.has_connection(CONTROL) if link is not None else node_id == self.identity.node_id

    def has_exited(self, node_id: int) -> bool:
        """Return whether a node's process is known to have ended. A silent one may be paused or cut off."""
        link = self._links.get(node_id)
        return link is None or link.has_exited

    @property
    def has_withdrawn(self) -> bool:
        return self.identity.node_id in self.withdrawn

    def set_withdrawn(self, node: int, withdrawn: bool) -> None:
        """Take this node or a peer out of replication, or back in.

        No Raft message passes to or from a withdrawn node, so groups elect leaders without waiting for its disk.
        Its links stay up and carry its clients' requests.
        """
        with self._notifying_groups():
            if withdrawn:
                self.withdrawn.add(node)
            else:
                self.withdrawn.discard(node)

    @contextmanager
    def _notifying_groups(self) -> Iterator[None]:
        """After the `with` block, tell the groups which nodes have left replication (down) or rejoined it (up)."""
        before = {node: self._replicates_with(node) for node in self._links}
        yield
        for node, was_replicating in before.items():
            is_replicating = self._replicates_with(node)
            if is_replicating != was_replicating:
                self._events.node_changed(node, is_replicating)

    def _replicates_with(self, node: int) -> bool:
        return self.is_up(node) and not self._is_excluded(node)

    def _is_excluded(self, node: int) -> bool:
        """Return whether no Raft message may pass to or from a node.

        That is so while its disk or this node's hangs, and while this node is still saving its new incarnation.
        """
        return node in self.withdrawn or node in self._unsaved or self.has_withdrawn

    def nodes_up(self) -> list[int]:
        """Return the sorted ids of the live peers, excluding this node."""
        return sorted(self._up)

    def down_among(self, nodes: Iterable[int]) -> list[int]:
        return sorted(set(nodes) - self._up - {self.identity.node_id})

    def nodes_connected(self) -> list[int]:
        """Return the live peers that can take a request. A killed node leaves these before it is marked down."""
        return [node for node in self.nodes_up() if self._links[node].can_call()]

    def link(self, node_id: int) -> PeerLink:
        return self._links[node_id]

    def nodes_known(self) -> list[int]:
        """Return the sorted ids of all linked peers, up or down."""
        return sorted(self._links)

    def bytes_total(self) -> tuple[int, int]:
        """Return the bytes (sent, received) on all connections since startup."""
        now = [link.bytes_now() for link in self._links.values()]
        counters = self.counters
        return (
            counters.bytes_sent + sum(sent for sent, _ in now),
            counters.bytes_received + sum(received for _, received in now),
        )

    # groups

    def add(self, member: GroupMember) -> None:
        """Register a replica to receive its group's messages, and tell it which nodes are down."""
        self._members[member.group] = member
        any_excluded = self.withdrawn or self._unsaved
        for node in self._links:
            if node not in self._up or (any_excluded and self._is_excluded(node)):
                member.node_down(node)
        if member.group in self._early_votes:
            sender, request = self._early_votes.pop(member.group)
            self.deliver(sender, member.group, request)

    def remove(self, group: int) -> None:
        """Unregister a group's local replica."""
        self._members.pop(group, None)
        self.on_woken(group)
        self.end_campaign(group)
        self.end_wake(group)

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        """Queue a Raft message for the group's replica on a node. Delivery is best effort."""
        link = self._links.get(node_id)
        any_excluded = self.withdrawn or self._unsaved  # saves a call per message
        if link is None or (any_excluded and self._is_excluded(node_id)):
            self.counters.dropped_down += 1
        else:
            link.send(group_id, message)

    def on_quiesced(self, group: int, term: int, leader_node: int, follower_nodes: Iterable[int]) -> None:
        """Record that an idle replica stopped its heartbeats. A leader also lists its idle followers' nodes.

        Nodes compare these records and wake any group that only one of them considers idle.
        """
        self.on_woken(group)  # removes any earlier record of the group
        mine = self.identity.node_id
        if leader_node == mine:
            sets = [self._quiesced_with(node).led_here for node in follower_nodes if node != mine]
        else:
            sets = [self._quiesced_with(leader_node).led_there]
        for quiesced in sets:
            quiesced.add(group, term)
            if self.hosts.is_on:  # the link may be quiet, and the nodes compare their records through heartbeats
                self._watch(quiesced.peer)
        self._quiesced_by_group[group] = sets

    def on_woken(self, group: int) -> None:
        """Record that an idle replica resumed its heartbeats and timers. Must be called on every wake-up."""
        for quiesced in self._quiesced_by_group.pop(group, ()):
            quiesced.discard(group)
            if self.hosts.is_on:  # as in `on_quiesced`
                self._watch(quiesced.peer)

    def may_campaign(self, group: int, on_granted: Callable[[], None], urgent: bool = False) -> bool:
        """Return whether the group may start an election now. If too many are running, call `on_granted` later.

        The election counts against the limit until `end_campaign` is called or `campaign_ms` has passed.
        """
        granted = self._campaigns.may_start(group, on_granted, urgent)
        if granted:
            self.counters.campaigns += 1
        return granted

    def end_campaign(self, group: int) -> None:
        """Stop counting the group against the node's limit on concurrent elections."""
        self._campaigns.release(group)

    def may_wake(self, group: int, on_granted: Callable[[], None]) -> bool:
        """Like `may_campaign`, for an idle group that has to check on its other replicas."""
        return self._wakes.may_start(group, on_granted)

    def end_wake(self, group: int) -> None:
        self._wakes.release(group)

    # channels

    def serve(self, channel: str, handler: Handler) -> None:
        """Register a channel's request handler. It must not block; its exceptions become error responses."""
        self._handlers[channel] = handler

    def call(
        self, node_id: int, channel: str, head: list[Any], payload: Sequence[Buffer] = (), timeout_ms: int = 10_000
    ) -> Promise[ReceivedResponse]:
        """Send a request to a node and return a promise of the response's (header, payload).

        Raises BadRequest if the request is invalid or too large. The promise fails with Unavailable if the request
        was not fully sent, OutcomeUnknown if it was sent but not answered, Overloaded if too much is in flight, or
        the remote handler's error. Payload buffers must not change until the promise is done.
        """
        link = self._links.get(node_id)
        if link is None:
            return rejected(Unavailable(f"node {node_id} is not known here; nothing was done"))
        return link.call(channel, head, payload, timeout_ms)

    # called by the links (the `LinkOwner` protocol in link.py)

    def authenticator(self, role: str) -> Authenticator:
        random = self.environment.random
        if self._requires_key is None and role == ACCEPTOR:
            return Authenticator(self._key, role, random, requires_key=True, refusal="busy")
        return Authenticator(self._key, role, random, requires_key=bool(self._requires_key))

    def last_incarnation(self, node: int) -> Incarnation:
        return self.incarnations.get(node, Incarnation(0))

    def check_start(self, identity: Identity) -> None:
        reason = self._refused_starts.get((identity.node_id, identity.store_incarnation))
        if reason is not None:
            raise Refusal("version", reason)

    async def persist_incarnation(self, identity: Identity) -> None:
        """Save a peer's new incarnation, waiting for at most half the handshake's timeout.

        If the disk hangs, connect anyway, but pass no Raft messages until the incarnation is saved.
        """
        node = identity.node_id
        if self.last_incarnation(node) == identity.incarnation:
            return
        saved: Promise[None] = Promise()
        self.environment.tasks.spawn(f"peer/{node}/save", self._save, node, identity.incarnation, saved)
        handshake_s = self.settings.handshake_ms / 1_000
        with trio.move_on_after(handshake_s / 2):
            await saved.wait()
        if not saved.done:
            with self._notifying_groups():
                self._unsaved[node] = saved

    async def _save(self, node: int, incarnation: Incarnation, saved: Promise[None]) -> None:
        """Save the incarnation, and complete `saved`.

        While the handshake still waits, a disk error refuses the connection. Once the handshake has gone ahead,
        `_unsaved` has this promise, and the save is retried instead.
        """
        while not saved.done:
            try:
                await self.save_incarnation(node, incarnation)
                saved.resolve(None)
            except OSError as error:
                if self._unsaved.get(node) is saved:  # it is too late to refuse the connection
                    await self.environment.clock.sleep_ms(SAVE_RETRY_MS)
                else:
                    saved.reject(Refusal("disk", f"cannot persist the incarnation of node {node}: {error}"))
        if self._unsaved.get(node) is saved:
            with self._notifying_groups():
                del self._unsaved[node]

    def awaits_confirm(self, node: int, kind: str) -> bool:
        return self._acceptor.awaits_confirm(node, kind)

    def on_connected(self, node: int, incarnation: Incarnation) -> None:
        self.refusals.pop(node, None)
        self.incarnations[node] = incarnation

    def backoff_max_ms(self, node: int) -> int:
        """Return the longest delay between two attempts to connect to a node.

        While a whole host is down, only its first shard is dialed at the usual rate. The delay for the others is
        multiplied by their number, so that they add no more attempts than one node would.
        """
        shards = self.hosts.shards_beside(node)
        # The usual rate applies to a first shard, and to any shard while some shard of its host is up.
        if self.hosts.is_first_shard(node) or not self._up.isdisjoint(shards):
            return self.settings.backoff_max_ms
        return self.settings.backoff_max_ms * (len(shards) - 1)

    def _on_host_returned(self, node: int) -> None:
        """Redial a host's further shards at once, since `backoff_max_ms` has slowed their attempts."""
        for shard in self.hosts.shards_beside(node):
            if shard in self._links and not self.hosts.is_first_shard(shard):
                for dialer in self._links[shard].dialers.values():
                    dialer.end_backoff()

    def node_changed(self, node: int, up: bool) -> None:
        if up:
            was_host_down = self._up.isdisjoint(self.hosts.shards_beside(node))
            if was_host_down:
                self._on_host_returned(node)
            self._up.add(node)
        else:
            self._up.discard(node)
        self.hosts.set_late(node, is_late=not up)
        self.withdrawn.discard(node)  # the node reports its state on each new connection
        stays_down_for_groups = up and self._is_excluded(node)
        if not stays_down_for_groups:
            self._events.node_changed(node, up)
        for callback in self.on_node:
            callback(node, up)

    def deliver(self, node: int, group: int, message: Message) -> None:
        member = self._members.get(group)
        if member is None:
            self.counters.unknown_group += 1
            # A candidate whose log has only one entry belongs to a new group, which this node may be about to
            # open. Keep its pre-vote request, which `add` then delivers.
            if isinstance(message, VoteRequest) and message.pre and message.last_index == 1:
                self._early_votes[group] = node, message
                if len(self._early_votes) > EARLY_VOTES_KEPT:
                    self._early_votes.popitem(last=False)
            return
        any_excluded = self.withdrawn or self._unsaved  # saves a call per message
        if any_excluded and self._is_excluded(node):
            return
        if self.drops_entries and type(message) is Append and group != CATALOGUE_GROUP:
            return
        try:
            member.receive(node, message)
        except MailboxFull:
            self.counters.mailbox_full += 1

    def unreachable(self, node: int, groups: Sequence[int]) -> None:
        self._events.unreachable(node, groups)

    def wake(self, node: int, groups: Sequence[int]) -> None:
        if self._replicates_with(node):
            self._events.wake(groups)

    def handle_request(self, node: int, channel: str, head: list[Any], payload: memoryview) -> Promise[Response]:
        handler = self._handlers.get(channel)
        if handler is None:
            return rejected(
                Unavailable(f"node {self.identity.node_id} does not serve {channel!r}; nothing was done")
            )
        try:
            return handler(node, head, payload)
        except PlaitError as error:
            return rejected(error)
        except Exception as error:  # a bug in one handler must not close the link
            _logger.error("question not answered", node=node, channel=channel, exc_info=error)
            return rejected(error)

    def on_refusal(self, node: int, refusal: Refusal) -> None:
        self.counters.handshakes_refused += 1
        if self.refusals.get(node) != refusal.message:
            self.refusals[node] = refusal.message
            is_replaced = refusal.code == "target"  # a replacement may have the old node's address
            is_just_joining = refusal.code == "stranger" and node > self.identity.node_id
            if is_replaced or is_just_joining:
                _logger.warning("no link to node", node=node, code=refusal.code, why=refusal.message)
            else:
                _logger.error("no link to node", node=node, code=refusal.code, why=refusal.message)
        if isinstance(refusal, RemoteRefusal) and refusal.authenticated:
            if refusal.code == STALE_DISK:
                self.on_stale_disk(refusal.message)
            elif refusal.code == NODE_REMOVED:
                self.on_removed(refusal.message)

    # called by the acceptor (the `AcceptorOwner` protocol in acceptor.py)

    def admit(self, hello: Hello) -> int:
        node = hello.identity.node_id
        version = check_hello(hello, self.identity, self.last_incarnation(node))
        self.check_start(hello.identity)
        if node in self._removed:
            raise Refusal(
                NODE_REMOVED,
                f"node {node} was removed from this cluster; start it with an empty data directory and "
                "--join as a new node",
            )
        link = self._links.get(node)
        if link is not None:
            # If both nodes are dialing each other, this raises Refusal or cancels this node's own attempt.
            link.dialers[hello.kind].resolve_crossed_dial()
        elif self.members_only and not self._may_be_new(node):
            known = ", ".join(str(member) for member in sorted([*self._links, self.identity.node_id]))
            raise Refusal("stranger", f"this cluster has the nodes {known}, and you are node {node}")
        return version

    def _may_be_new(self, node: int) -> bool:
        """Return whether the id is above all known ones, so that the node may have joined recently.

        Such a node must be admitted: if it is now the leader, no other node can report the new membership.
        """
        # A link has no address if its node has dialed this one without being known.
        configured = (other for other, link in self._links.items() if link.address is not None)
        return node > max([self.identity.node_id, *configured, *self._removed])

    def adopt(self, stream: Stream, hello: Hello, reader: HandshakeReader) -> tuple[PeerLink, Connection]:
        identity = hello.identity
        if identity.node_id in self._removed:
            raise Refusal(NODE_REMOVED, f"node {identity.node_id} was removed from this cluster")
        link = self._links.get(identity.node_id) or self._link_unknown_node(identity.node_id)
        connection = Connection(hello.kind, stream, reader.reader, self.environment, self.settings.stall_ms)
        link.adopt(connection, identity, hello.process)
        return link, connection

    def wake_dialer(self, node: int, kind: str) -> None:
        link = self._links.get(node)
        if link is not None:
            link.dialers[kind].wake()

    # bookkeeping

    def _new_link(self, node: int) -> PeerLink:
        link = PeerLink(self._scheduler, node, self, *self._quiesced_with(node))
        self._links[node] = link
        self.hosts.set_late(node, is_late=True)  # until it connects
        return link

    def _link_unknown_node(self, node: int) -> PeerLink:
        """Create a link for an unknown node, evicting dead unknown nodes at the limit. Raises Refusal if full."""
        if len(self._links) >= self.settings.peers_max:
            for other, link in list(self._links.items()):
                if link.address is None and not link.up:
                    del self._links[other]
                    link.stop()
                    self.hosts.set_late(other, is_late=False)
                    shares_idle_groups = any(quiesced.terms for quiesced in self._quiesced_by_node[other])
                    if not shares_idle_groups:
                        del self._quiesced_by_node[other]
        if len(self._links) >= self.settings.peers_max:
            raise Refusal("too_many", f"this node has links to {len(self._links)} nodes, which is its limit")
        return self._new_link(node)

    def _quiesced_with(self, node: int) -> _SharedIdleGroups:
        if node not in self._quiesced_by_node:
            self._quiesced_by_node[node] = _SharedIdleGroups(QuiescedGroups(node), QuiescedGroups(node))
        return self._quiesced_by_node[node]


async def _refuse_join(join: Join) -> Joined:
    raise Refusal("busy", "this node is not a member of its cluster yet: retry, or try another node")


async def _skip_save(node: int, incarnation: Incarnation) -> None:
    """Default for `Peers.save_incarnation`, which saves nothing."""
