"""The peer transport: listens for other nodes and routes Raft messages and RPCs over one link per node."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

import structlog
import trio

from plait.wire.errors import PlaitError, Unavailable
from replication.peers.auth import ACCEPTOR, ClusterKey, Proofs
from replication.peers.campaign_scheduler import Line
from replication.peers.campaigns import Campaigns
from replication.peers.channels import Answer, Heard
from replication.peers.connection import Connection, hear_word, say_no, say_word
from replication.peers.counters import Counters
from replication.peers.heartbeats import Sleepers
from replication.peers.incarnations import Life
from replication.peers.join import Join, Joined, challenge_word, is_join, read_join
from replication.peers.link import NS_PER_MS, PeerLink
from replication.peers.node_events import GroupMember, News
from replication.peers.protocol import (
    FORGOTTEN,
    OLDER_LIFE,
    Hearing,
    Hello,
    Identity,
    Refusal,
    Told,
    Welcome,
    judge_hello,
    read_confirm,
    read_hello,
)
from replication.peers.settings import PeerSettings
from replication.raft.messages import Message
from replication.runtime.actor import Host, MailboxFull, Promise, rejected
from replication.runtime.environment import Buffer, Environment

_logger = structlog.get_logger("plait.peers")

ACCEPT_BACKOFF_MS = 100
"""Pause after accept() fails, for example for lack of file descriptors or memory."""
PROCESS_BITS = 62
"""Size of the random id that identifies a process."""

Handler = Callable[[int, list[Any], memoryview], Promise[Answer]]
"""Request handler: takes (node, header, payload) and returns a promise of (header, payload)."""


class Peers:
    """Links to the other nodes of the cluster. Sending never blocks; undeliverable messages are dropped."""

    def __init__(
        self,
        environment: Environment,
        host: Host,
        identity: Identity,
        settings: PeerSettings | None = None,
        key: ClusterKey | None = None,
    ) -> None:
        """`key` authenticates handshakes. Without one, peers are not authenticated."""
        self.environment = environment
        self.identity = identity
        self.settings = settings or PeerSettings()
        self.counters = Counters()
        self.process = environment.random.getrandbits(PROCESS_BITS)
        self.lives: dict[int, Life] = {}
        """Last known incarnation of each node. The owner loads persisted values before connecting."""
        self.keep: Callable[[int, Life], Awaitable[None]] = _keep_nothing
        """Hook that persists a peer's new incarnation before the peer is admitted."""
        self.members_only = False
        """Whether to refuse unknown nodes, except those whose id shows that they may have just joined."""
        self.on_outlived: Callable[[str], None] = lambda sentence: None
        """Called with the refusal message when a peer reports that this node's disk was rolled back."""
        self.on_forgotten: Callable[[str], None] = lambda sentence: None
        """Called with the refusal message when a peer reports that this node was removed from the cluster."""
        self.let_in: Callable[[Join], Awaitable[Joined]] = _let_nobody_in
        """Hook that handles a join request. Raises Refusal."""
        self.on_node: list[Callable[[int, bool], None]] = []
        """Callbacks invoked with (node, up) as soon as a node comes up or goes down."""
        self.refusals: dict[int, str] = {}
        """Latest handshake refusal message for each node, cleared when the node connects."""
        self._key = key
        self._host = host
        self._links: dict[int, PeerLink] = {}
        self._members: dict[int, GroupMember] = {}
        self._news = News(host, self._members)
        self._handlers: dict[str, Handler] = {}
        self._forgotten: dict[int, None] = {}
        self._sleepers: dict[int, tuple[Sleepers, Sleepers]] = {}  # node -> (led here, led there)
        self._asleep: dict[int, list[Sleepers]] = {}  # group -> the sets that contain it
        self._line = Line(host, Campaigns(self.settings.campaigns_max, self.settings.campaign_ms * NS_PER_MS))
        self._listeners: list[trio.abc.Listener[trio.abc.Stream]] = []
        self._accepting = trio.CancelScope()
        self._knocking: OrderedDict[int, trio.CancelScope] = OrderedDict()  # oldest first
        self._knocks = 0
        self._welcome_now: dict[tuple[int, str], int] = {}  # (node, kind) -> handshakes awaiting CONFIRM

    # listener

    async def listen(self, host: str, port: int) -> tuple[str, int]:
        """Start accepting peer connections and return the bound (host, port). Raises OSError."""
        listeners = await self.environment.network.listen(host, port)
        self._listeners += listeners
        for listener in listeners:
            self.environment.tasks.spawn("peers accept", self._accept, listener)
        return self.environment.network.address_of(listeners[0])

    async def close(self) -> None:
        """Close the listeners, then the links, so that peers that redial see at once that this node is gone."""
        self._accepting.cancel()
        with trio.CancelScope(shield=True):  # closing does not block, and every listener must be closed
            for listener in self._listeners:
                await listener.aclose()
        for scope in list(self._knocking.values()):
            scope.cancel()
        for node in sorted(self._links):
            self._links.pop(node).stop()
        self._news.stop()
        self._line.stop()

    # nodes

    def connect_to(self, node: int, host: str, port: int) -> None:
        """Maintain a link to a node at this address, replacing any previous address."""
        assert node != self.identity.node_id, "a node has no link to itself"
        self._forgotten.pop(node, None)
        link = self._links.get(node) or self._new_link(node)
        link.connect_to((host, port))

    def forget(self, node: int) -> None:
        """Close the link to a removed node and refuse its future connections."""
        self._forgotten[node] = None
        link = self._links.pop(node, None)
        if link is not None:
            link.stop()

    def is_up(self, node_id: int) -> bool:
        """Return whether the node was heard from within `silence_ms`. The local node is always up."""
        link = self._links.get(node_id)
        return link.up if link is not None else node_id == self.identity.node_id

    def nodes_up(self) -> list[int]:
        """Return the sorted ids of the live peers, excluding this node."""
        return sorted(node for node, link in self._links.items() if link.up)

    def link(self, node_id: int) -> PeerLink:
        """Return the link to a node. Raises KeyError if the node is unknown."""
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
        for node, link in self._links.items():
            if not link.up:
                member.node_down(node)

    def remove(self, group: int) -> None:
        """Unregister a group's local replica."""
        self._members.pop(group, None)
        self.awake(group)
        self.campaign_over(group)

    def send(self, group_id: int, node_id: int, message: Message) -> None:
        """Queue a Raft message for the group's replica on a node. Delivery is best effort."""
        link = self._links.get(node_id)
        if link is None:
            self.counters.dropped_down += 1
        else:
            link.send(group_id, message)

    def asleep(self, group: int, term: int, leader_node: int, follower_nodes: Iterable[int]) -> None:
        """Record that a replica quiesced. On the leader, `follower_nodes` lists the nodes that agreed.

        Node heartbeats compare these records and wake any group that is quiesced on one side only.
        """
        self.awake(group)
        mine = self.identity.node_id
        if leader_node == mine:
            places = [self._sleepers_with(node)[0] for node in follower_nodes if node != mine]
        else:
            places = [self._sleepers_with(leader_node)[1]]
        for sleepers in places:
            sleepers.add(group, term)
        self._asleep[group] = places

    def awake(self, group: int) -> None:
        """Record that a replica left quiescence. Must be called on every wake-up."""
        for sleepers in self._asleep.pop(group, ()):
            sleepers.discard(group)

    def may_campaign(self, group: int, turn: Callable[[], None]) -> bool:
        """Return whether the group may campaign now. If not, the callback runs when it gets an election slot.

        The group holds the slot until `end_campaign` is called or `campaign_ms` has passed.
        """
        may = self._line.may_start(group, turn)
        self.counters.campaigns += may
        return may

    def campaign_over(self, group: int) -> None:
        """Release the group's election slot or stop waiting for one."""
        self._line.ended(group)

    # channels

    def serve(self, channel: str, handler: Handler) -> None:
        """Register a channel's request handler. It must not block; its exceptions become error responses."""
        self._handlers[channel] = handler

    def ask(
        self, node_id: int, channel: str, head: list[Any], payload: Sequence[Buffer] = (), timeout_ms: int = 10_000
    ) -> Promise[Heard]:
        """Send a request to a node and return a promise of the response's (header, payload).

        Raises BadRequest if the request is invalid or too large. The promise fails with Unavailable if the request
        was not fully sent, OutcomeUnknown if it was sent but not answered, Overloaded if too much is in flight, or
        the remote handler's error. Payload buffers must not change until the promise is done.
        """
        link = self._links.get(node_id)
        if link is None:
            return rejected(Unavailable(f"node {node_id} is not known here; nothing was done"))
        return link.ask(channel, head, payload, timeout_ms)

    # link.LinkOwner

    def proofs(self, role: str) -> Proofs:
        return Proofs(self._key, role, self.environment.random)

    def seen(self, node: int) -> Life:
        return self.lives.get(node, Life(0))

    async def meet(self, who: Identity) -> None:
        if self.seen(who.node_id) == who.life:
            return
        try:
            await self.keep(who.node_id, who.life)
        except OSError as error:
            raise Refusal("disk", f"cannot persist the incarnation of node {who.node_id}: {error}") from error

    def is_welcome(self, node: int, kind: str) -> bool:
        return (node, kind) in self._welcome_now

    def saw(self, node: int, life: Life) -> None:
        self.refusals.pop(node, None)
        self.lives[node] = life

    def node_changed(self, node: int, up: bool) -> None:
        self._news.node_changed(node, up)
        for told in self.on_node:
            told(node, up)

    def deliver(self, node: int, group: int, message: Message) -> None:
        member = self._members.get(group)
        if member is None:
            self.counters.unknown_group += 1
            return
        try:
            member.receive(node, message)
        except MailboxFull:
            self.counters.mailbox_full += 1

    def unreachable(self, node: int, groups: Sequence[int]) -> None:
        self._news.unreachable(node, groups)

    def wake(self, groups: Sequence[int]) -> None:
        self._news.wake(groups)

    def answer(self, node: int, channel: str, head: list[Any], payload: memoryview) -> Promise[Answer]:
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

    def refused(self, node: int, refusal: Refusal) -> None:
        self.counters.handshakes_refused += 1
        if self.refusals.get(node) != refusal.sentence:
            self.refusals[node] = refusal.sentence
            _logger.error("no link to node", node=node, code=refusal.code, why=refusal.sentence)
        if isinstance(refusal, Told) and refusal.believed:
            if refusal.code == OLDER_LIFE:
                self.on_outlived(refusal.sentence)
            elif refusal.code == FORGOTTEN:
                self.on_forgotten(refusal.sentence)

    # incoming connections

    async def _accept(self, listener: trio.abc.Listener[trio.abc.Stream]) -> None:
        clock = self.environment.clock
        with self._accepting:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:  # out of resources; pending connections stay in the listen backlog
                    self.counters.accept_errors += 1
                    _logger.warning("cannot accept a node", error=str(error))
                    await clock.sleep_until(clock.monotonic_ns() + ACCEPT_BACKOFF_MS * NS_PER_MS)
                    continue
                except trio.ClosedResourceError:
                    return
                self._knocks += 1
                scope = self._knocking[self._knocks] = trio.CancelScope()
                if len(self._knocking) > self.settings.handshakes_max:
                    self._push_out()
                self.environment.tasks.spawn("peer knocks", self._meet, stream, self._knocks, scope)

    def _push_out(self) -> None:
        """Cancel the oldest pending handshake, since legitimate peers finish quickly."""
        _, scope = self._knocking.popitem(last=False)
        scope.cancel()

    async def _meet(self, stream: trio.abc.Stream, number: int, scope: trio.CancelScope) -> None:
        met: tuple[PeerLink, Connection] | None = None
        try:
            with scope, trio.move_on_after(self.settings.handshake_ms / 1_000) as limit:
                met = await self._shake_hands(stream)
            self.counters.handshakes_late += scope.cancelled_caught or limit.cancelled_caught
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the peer disconnected
        finally:
            self._knocking.pop(number, None)
            if met is None:
                await trio.aclose_forcefully(stream)
        if met is not None:
            link, connection = met
            await link.run(connection)

    async def _shake_hands(self, stream: trio.abc.Stream) -> tuple[PeerLink, Connection] | None:
        hearing, proofs = Hearing(), self.proofs(ACCEPTOR)
        try:
            # Authenticate before revealing or storing anything.
            hello = await hear_word(stream, hearing, proofs, _read_first)
            if isinstance(hello, Join):
                await self._let_in(stream, hello, hearing, proofs)
                return None
            version = self._judge(hello)
            await self.meet(hello.identity)
            await self._welcome(stream, hello, version, hearing, proofs)
            return self._take(stream, hello, hearing)
        except Refusal as refusal:
            self.counters.handshakes_refused += 1
            _logger.info("handshake refused", code=refusal.code, why=refusal.sentence)
            if not isinstance(refusal, Told):
                await say_no(stream, refusal, proofs)
            return None

    async def _let_in(self, stream: trio.abc.Stream, join: Join, hearing: Hearing, proofs: Proofs) -> None:
        """Handle a JOIN. It could be a replay, so act only after the sender has answered a challenge."""
        await say_word(stream, proofs, challenge_word())
        await hear_word(stream, hearing, proofs, read_confirm)
        joined = await self.let_in(join)
        await say_word(stream, proofs, joined.word())

    def _judge(self, hello: Hello) -> int:
        node = hello.identity.node_id
        version = judge_hello(hello, self.identity, self.seen(node))
        if node in self._forgotten:
            raise Refusal(
                FORGOTTEN,
                f"node {node} was removed from this cluster; start it with an empty data directory and "
                "--join as a new node",
            )
        link = self._links.get(node)
        if link is not None:
            link.diallers[hello.kind].may_greet()
        elif self.members_only and not self._may_be_new(node):
            known = ", ".join(str(each) for each in sorted([*self._links, self.identity.node_id]))
            raise Refusal("stranger", f"this cluster has the nodes {known}, and you are node {node}")
        return version

    def _may_be_new(self, node: int) -> bool:
        """Return whether the id is above all known ones, so that the node may have joined recently.

        Such a node must be admitted: if it is now the leader, no other node can report the new membership.
        """
        asked_for = (other for other, link in self._links.items() if link.address is not None)
        return node > max(self.identity.node_id, *asked_for, *self._forgotten, 0)

    async def _welcome(
        self, stream: trio.abc.Stream, hello: Hello, version: int, hearing: Hearing, proofs: Proofs
    ) -> None:
        who = (hello.identity.node_id, hello.kind)
        self._welcome_now[who] = self._welcome_now.get(who, 0) + 1
        try:
            await say_word(stream, proofs, Welcome(version, self.identity, self.process).word())
            await hear_word(stream, hearing, proofs, read_confirm)
        finally:
            self._welcome_now[who] -= 1
            if not self._welcome_now[who]:
                del self._welcome_now[who]
            link = self._links.get(hello.identity.node_id)
            if link is not None:
                link.diallers[hello.kind].wake()

    def _take(self, stream: trio.abc.Stream, hello: Hello, hearing: Hearing) -> tuple[PeerLink, Connection]:
        who = hello.identity
        if who.node_id in self._forgotten:
            raise Refusal(FORGOTTEN, f"node {who.node_id} was removed from this cluster")
        link = self._links.get(who.node_id) or self._stranger(who.node_id)
        connection = Connection(hello.kind, stream, hearing.reader, self.environment.clock, self.settings.stall_ms)
        link.adopt(connection, who, hello.process)
        return link, connection

    # bookkeeping

    def _new_link(self, node: int) -> PeerLink:
        link = self._links[node] = PeerLink(self._host, node, self, *self._sleepers_with(node))
        return link

    def _stranger(self, node: int) -> PeerLink:
        """Create a link for an unknown node, evicting dead unknown nodes at the limit. Raises Refusal if full."""
        if len(self._links) >= self.settings.peers_max:
            for other, link in list(self._links.items()):
                if link.address is None and not link.up:
                    del self._links[other]
                    link.stop()
                    if not any(sleepers.terms for sleepers in self._sleepers[other]):
                        del self._sleepers[other]
        if len(self._links) >= self.settings.peers_max:
            raise Refusal("too_many", f"this node has links to {len(self._links)} nodes, which is its limit")
        return self._new_link(node)

    def _sleepers_with(self, node: int) -> tuple[Sleepers, Sleepers]:
        found = self._sleepers.get(node)
        if found is None:
            found = self._sleepers[node] = (Sleepers(), Sleepers())
        return found


def _read_first(word: list[Any]) -> Hello | Join:
    return read_join(word) if is_join(word) else read_hello(word)


async def _let_nobody_in(join: Join) -> Joined:
    raise Refusal("busy", "this node is not a member of its cluster yet: retry, or try another node")


async def _keep_nothing(node: int, life: Life) -> None:
    """Default hook for owners that do not persist incarnations."""
