"""Temporary queues: exclusive queues that the broker names. See docs/decisions/0023-temporary-queues.md.

Most live for a single reply, so their creation is *deferred*: a queue enters the catalogue when a request needs it
there, or within a second. Messages go straight to its consumer, until the first one has to be stored.

A queue's name ends with the id of its consumer's node, as in "amq.gen-<token>-3".

A name is *settled* once its queue has entered the catalogue or has ended. Other nodes then need only
the catalogue, so a reply to a deleted queue does not wait for the node that had it.
"""

from __future__ import annotations

import re
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable
from itertools import takewhile
from typing import Any

from msgspec import Struct, msgpack

from cluster.catalogue.topics import TOPICS_MAX
from cluster.model.topic_settings import QueueSettings, Settings
from node.broker.service import BrokerContext, BrokerService
from node.partition.consuming.orphaned_leases import SILENT_MS
from plait.wire.errors import OutcomeUnknown, Unavailable
from plait.wire.headers.delivery import ONCE, TTL
from replication.peers.channels import Response
from replication.runtime.environment import NS_PER_MS
from replication.runtime.peer_messages import Message, acknowledged
from replication.runtime.promise import Promise, resolved

CHANNEL = "temporary-queues"
DEFER_MS = 500
DEFERRED_MAX = 256
SETTLED_MAX = 20_000
"""How many names of other nodes' queues are remembered as settled."""
_NAME = re.compile(r"amq\.gen-[\w-]{22}-([0-9]{1,9})\Z")
_OPTION_HEADERS = sorted(ONCE - {TTL})  # delay, expiry time and deduplication
"""The headers of delivery options that only a partition can apply. A TTL has no effect on a direct delivery."""
_NEEDS_PARTITION = re.compile("|".join(re.escape(header) for header in _OPTION_HEADERS).encode())
_DEFAULT_SETTINGS = QueueSettings()

Receive = Callable[[bytes | None, bytes | None, bytes], bool]
"""Delivers a message's value, message key and encoded headers at once, or returns False."""


class AnnounceSettled(Message):
    """The payload is a MessagePack list of the sender's newly settled names."""


class CreateDeferred(Message):
    """Asks a queue's node to add the queue to the catalogue now."""

    queue: str


class DeliverDirectly(Message):
    """The payload is a MessagePack list of (value, key, headers). The response is DeliveredDirectly."""

    queue: str
    number: int
    """Identifies the request, so that a retry delivers nothing twice."""
    oldest_unanswered: int
    """The sender will not retry a request with a lower number."""


class DeliveredDirectly(Message):
    count: int
    """How many messages the consumer took, from the first on."""


_REQUESTS: tuple[type[Message], ...] = (AnnounceSettled, CreateDeferred, DeliverDirectly)
_REQUEST_BY_LENGTH = {len(kind.__struct_fields__): kind for kind in _REQUESTS}
"""These requests were released without tags, so only their number of fields tells them apart."""


class _Answers(Struct):
    """The results of one peer's DeliverDirectly requests that it may still retry."""

    oldest_unanswered: int = 0
    counts: dict[int, int] = {}
    """The number of delivered messages, by request number."""


def node_of_queue(key: str) -> int:
    """Return the node of a temporary queue, or 0 for any other name."""
    match = _NAME.search(key)
    return int(match[1]) if match else 0


class _Deferred(Struct):
    create: Callable[[], Awaitable[None]]
    attempt: Promise[None] | None = None


class TemporaryQueues(BrokerService):
    """Defers and serves the temporary queues of this node's connections (`Broker.temporary`)."""

    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self.receivers: dict[str, Receive] = {}
        """Maps a queue to the consumer that takes its direct deliveries."""
        self._deferred: dict[str, _Deferred] = {}
        self._has_timer = False
        self._unannounced: list[str] = []  # this node's settled names
        self._settled: OrderedDict[str, None] = OrderedDict()  # other nodes' names, oldest first
        self._answers: defaultdict[int, _Answers] = defaultdict(_Answers)  # by node
        self._started_ns = self._clock.monotonic_ns()
        self._changed_ns: dict[int, int] = {}  # by node: when it last went up or down
        self._peers.on_node.append(self._node_changed)
        self._peers.serve(CHANNEL, self._serve)
        self._metadata.create_deferred = self._create_anywhere

    def name(self, token: str) -> str:
        """Return a new queue's name for a token of 22 characters."""
        return f"amq.gen-{token}-{self._metadata.node_id}"

    def defer(self, key: str, create: Callable[[], Awaitable[None]]) -> bool:
        """Call `create` later, and again while it fails. Return False if the caller must create the queue now."""
        # A deferred creation must not fail later, so defer only while the cluster has at most half of TOPICS_MAX.
        is_full = len(self._deferred) >= DEFERRED_MAX or 2 * self._catalogue.topic_count > TOPICS_MAX
        if is_full or not node_of_queue(key):
            return False
        if self._catalogue.definitions.policies.overlay(key, _DEFAULT_SETTINGS):  # a policy applies to it
            return False
        self._deferred[key] = _Deferred(create)
        if not self._has_timer:
            self._has_timer = True
            self._tasks.spawn("temporary queues", self._create_periodically)
        return True

    def forget(self, key: str) -> None:
        """Stop deferring a queue, because it was created or has ended. The other nodes are told later."""
        if self._deferred.pop(key, None) is not None:
            self._unannounced.append(key)

    def note_settled(self, key: str) -> None:
        """Remember that a name is settled, if it is that of another node's temporary queue."""
        if node_of_queue(key) not in (0, self._metadata.node_id):
            self._settled[key] = None
            if len(self._settled) > SETTLED_MAX:
                self._settled.popitem(last=False)

    def may_be_deferred(self, key: str) -> bool:
        """Return whether another node's queue may exist although the catalogue lacks it."""
        return key not in self._settled

    async def _create_periodically(self) -> None:
        """Periodically create the queues that have existed for at least DEFER_MS."""
        while self._deferred or self._unannounced:
            keys = list(self._deferred)  # a queue that is deferred during the sleep waits for the next round
            await self._clock.sleep_ms(DEFER_MS)
            for key in keys:
                self._create(key)
            self._announce_settled()
        self._has_timer = False

    def _announce_settled(self) -> None:
        """Tell the peers which names are newly settled. A peer that misses this asks for each name instead."""
        keys = self._unannounced
        self._unannounced = []
        if keys:
            payload = msgpack.encode(keys)
            for node in self._peers.nodes_up():
                if node != self._metadata.node_id:
                    self._peers.call(node, CHANNEL, AnnounceSettled().to_head(), [payload])

    def _create(self, key: str) -> Promise[None]:
        deferred = self._deferred.get(key)
        if deferred is None:
            return resolved(None)
        if deferred.attempt is None or deferred.attempt.error:
            deferred.attempt = self._spawn("create temporary", deferred.create())
        return deferred.attempt

    async def _create_anywhere(self, key: str) -> None:
        """If a queue is deferred on any node, have that node create it now."""
        node = node_of_queue(key)
        if node == self._metadata.node_id:
            await self._create(key).wait()
            return
        if not node or self._catalogue.topic(key) is not None:  # it is not temporary, or is already created
            return
        if self.may_be_deferred(key) and not self.is_lost(node):
            try:
                await self._peers.call(node, CHANNEL, CreateDeferred(key).to_head()).wait()
            except OutcomeUnknown:
                raise Unavailable(f"node {node}, which has {key}, did not answer; try again") from None

    def _node_changed(self, node: int, up: bool) -> None:
        self._changed_ns[node] = self._clock.monotonic_ns()

    def is_lost(self, node: int) -> bool:
        """Return whether a node's temporary queues have ended with it."""
        silent_ns = self._clock.monotonic_ns() - self._changed_ns.get(node, self._started_ns)
        return not self._peers.is_up(node) and (self._peers.has_exited(node) or silent_ns > SILENT_MS * NS_PER_MS)

    def deliver(self, queue: str, value: bytes | None, key: bytes | None, headers: bytes) -> bool:
        """Pass a message to the consumer, if the queue's partition would do nothing else with it.

        Here `queue` is the queue's key, and `key` is the message's. Return False if the message must be stored.
        """
        receive = self.receivers.get(queue)
        if receive is None or _NEEDS_PARTITION.search(headers):
            return False
        topic = self._catalogue.topic(queue)
        partition = self._replicas.partition_of(topic.groups[0]) if topic is not None else None
        if topic is None or partition is None:
            # This node has no partition for the queue, so only a queue that is still deferred can be served.
            if queue not in self._deferred:
                return False
            return receive(value, key, headers)
        # `proposed_next` is the partition's next offset. Once any message has gone to the log, all later ones
        # must too, or they could overtake it.
        if partition.publishes.proposed_next > 0:
            return False
        has_other_consumers = len(partition.dispatcher.ids()) > 1
        has_policy = bool(topic.overlay)
        if has_other_consumers or has_policy or _delays_deliveries(topic.settings):
            return False
        if not receive(value, key, headers):
            return False
        partition.dispatcher.delivered_records += 1
        return True

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        request = _REQUEST_BY_LENGTH[len(head)].from_head(head)
        match request:
            case DeliverDirectly():
                return resolved(DeliveredDirectly(self._deliver_once(node, request, payload)).to_response())
            case CreateDeferred(queue):
                return self._create(queue).map(lambda _: ([], ()))  # an empty response
            case AnnounceSettled():
                for key in msgpack.decode(payload, type=list[str]):
                    self.note_settled(key)
        return acknowledged()

    def _deliver_once(self, node: int, request: DeliverDirectly, payload: memoryview) -> int:
        """Deliver messages until the consumer refuses one, and return their count. A retry gets the same count."""
        answers = self._answers[node]
        answers.oldest_unanswered = max(answers.oldest_unanswered, request.oldest_unanswered)
        # Forget the answers that the peer will not ask for again.
        for number in list(takewhile(lambda number: number < answers.oldest_unanswered, answers.counts)):
            del answers.counts[number]
        # Deliver only for a new request. One below `oldest_unanswered` is a delayed copy that nothing waits for.
        if request.number >= answers.oldest_unanswered and request.number not in answers.counts:
            count = 0
            for value, message_key, headers in msgpack.decode(payload):
                if not self.deliver(request.queue, value, message_key, headers):
                    break
                count += 1
            answers.counts[request.number] = count
        return answers.counts.get(request.number, 0)


def _delays_deliveries(settings: Settings) -> bool:
    """Return whether a queue's settings delay deliveries. An administrator can change a temporary queue too."""
    if not isinstance(settings, QueueSettings):
        return True
    has_rate_limit = settings.max_deliver_records_per_s or settings.max_deliver_records_per_key_per_s
    return bool(settings.paused or settings.delay_ms or has_rate_limit)
