"""The leader's side of publishing: duplicates, admission, offsets.

    batch ──duplicate?──> answered    ──admission──> refused | waits | admitted ──offset──> proposed ──> committed

Soft state: what is proposed and not committed. It begins empty with every term.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from cluster.admission.limits import NO_BACKLOG, Backlog
from cluster.admission.outcomes import Admit, Answer, Evict, Permit, Refuse
from cluster.admission.partition import PartitionAdmission
from cluster.model.features import DEPTH_FEATURE, FEATURES, SPECIALS_FEATURE, check_features
from cluster.model.topic_settings import QueueSettings
from node.delivery.attributes import Special
from node.partition.counters import Traffic
from node.records.decompress import BATCH_OPEN_BYTES
from node.records.delivery_options import Wish, asked_of, specials_of, wishes_of
from node.records.entries import KIND_BATCH, Command, encode_batch
from node.records.validation import LOOK_HERE_RECORDS, check_keys
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS
from node.state.forward_dedup import NO_ORIGIN, Forgotten, Origin, Stored
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.producers import Duplicate, InFlight, SpeculativeProducers
from plait.wire.batch import BatchHeader, assigned
from plait.wire.errors import BadRequest, Closed, OutcomeUnknown, Overloaded, PlaitError
from replication.machine.interface import Proposal
from replication.runtime.actor import Promise
from replication.runtime.environment import Buffer

PUBLISH_WAIT_MS = 25_000
"""How long a publish may wait for admission before it is refused, at the most and where nothing else is said."""
SPECIALS_MAX = 2_000_000
"""Records of one partition that ask for something and are not done; publishes of further ones are refused."""
WISHES_MAX = 5_000
"""Records of one batch that ask for something else than the one before them: all replicas note them in one go."""
SPECIALS_RETRY_MS = 1_000
"""What their producers are told to wait."""

LETTERS_RECORDS_MIN = 10_000
"""Dead letters of a queue with a limit that may wait for their queue, if the limit is lower. Beyond it and the
limit publishes are refused."""
LETTERS_BYTES_MIN = 64 << 20
"""The same in bytes."""
LETTERS_RETRY_MS = 500
"""What their producers are told to wait."""


@dataclass(frozen=True, slots=True)
class Published:
    """A batch that is on disk on a majority."""

    partition: int
    base_offset: int
    timestamp_ms: int
    """When the leader took it."""
    throttle_ms: int
    """How long the producer should keep quiet now."""
    duplicate: bool
    """It was stored by an earlier request of the same producer; this one stored nothing."""


@dataclass(slots=True)
class Publish:
    """A request to store one validated batch."""

    batch: Buffer
    header: BatchHeader
    client: str
    """Whose fair share and whose permits: the connection, with its node if that is another one."""
    origin: Origin = NO_ORIGIN
    """Of a publish that may be sent again: it is stored once."""
    promise: Promise[Published] = field(default_factory=Promise)
    through: int = 0
    """The node that it came by way of; 0: it is a client's of this one."""
    wait_ms: int = PUBLISH_WAIT_MS
    """How long it may wait for admission."""
    permit: Permit | None = None
    throttle_ms: int = 0
    followers: list[tuple[Promise[Published], bool]] = field(default_factory=list)
    """Repetitions of it that came while it was under way; whether they are to be told that they are some."""
    asked: list[Wish] | None = None
    """What its records ask for themselves, where somebody has looked (see `question`); None: nobody has."""
    refusal: Exception | None = None
    """Why it is not stored, as whoever looked says; unless it is stored already."""
    wishes: Sequence[Wish] = ()
    """What they ask for, with the queue's settings."""


class Publishing:
    """The publishes of one partition that are under way."""

    def __init__(
        self,
        name: str,
        partition: int,
        state: PartitionState,
        admission: PartitionAdmission,
        settings: QueueSettings | None = None,
    ) -> None:
        self.settings = settings
        """Of a queue, whose records may ask for something."""
        self.features: Callable[[], int] = lambda: FEATURES
        self.needs_keys = False
        """The topic is compacted."""
        self._name = name
        self._partition = partition
        self._state = state
        self._admission = admission
        self._producers = SpeculativeProducers(state.producers)
        self._waiting: dict[int, Publish] = {}  # by admission's ticket
        self._in_flight: dict[tuple[int, int, int], Publish] = {}  # by (producer, epoch, first sequence)
        self._by_origin: dict[Origin, Publish] = {}  # of those that wait or are proposed
        self.evict: Callable[[Evict], None] = lambda outcome: None
        self.proposed_next = state.next_offset  # the offset behind everything proposed; >= state.next_offset
        self._unplaced: deque[int] = deque()  # first offsets of what cannot be leased before it is applied
        self.proposals: list[tuple[Proposal, Publish]] = []
        self.stamp_ms = 0
        self.traffic = Traffic()

    def begin(self, stamp_ms: int) -> None:
        """A term begins: everything that is in the log is applied."""
        self.stamp_ms = stamp_ms
        self._producers = SpeculativeProducers(self._state.producers)
        self.proposed_next = self._state.next_offset
        self._unplaced.clear()

    @property
    def leasable_next(self) -> int:
        """The offset behind everything that can be leased in the order of offsets, applied or not."""
        return self._unplaced[0] if self._unplaced else self.proposed_next

    def offer(self, publish: Publish, now_ns: int) -> None:
        """Take up one publish: answered, waiting, or among `proposals` when this returns."""
        if self._was_taken(publish) or self._is_repetition(publish):
            return
        if publish.refusal is not None:
            publish.promise.reject(publish.refusal)
            return
        if self._state.outbox and (error := self._look_at_letters(publish)) is not None:
            publish.promise.reject(error)
            return
        if self.settings is not None and (error := self._look_at_wishes(publish, self.settings)) is not None:
            publish.promise.reject(error)
            return
        if self.needs_keys and (error := self._look_at_keys(publish)) is not None:
            publish.promise.reject(error)
            return
        header = publish.header
        outcome = self._admission.request(
            now_ns,
            publish.client,
            publish.client,
            header.count,
            len(publish.batch),
            self.backlog(),
            publish.wait_ms,
            publish.through,
        )
        if isinstance(outcome, (Admit, Evict, Refuse)):
            self._decide(publish, outcome, now_ns)
        else:
            self._waiting[outcome.ticket] = publish
            if publish.origin != NO_ORIGIN:
                self._by_origin[publish.origin] = publish

    def question(self, publish: Publish) -> Callable[[int], list[Wish] | None] | None:
        """What is to be found out about a batch, for its `asked`, before it is offered, as it may take long (see
        Inspection); None: nothing."""
        if self.settings is not None:
            return partial(asked_of, publish.batch, publish.header)
        if self.needs_keys and publish.header.producer_id < OUTBOX_PRODUCERS:
            return partial(_with_keys, publish.batch, publish.header)
        return None

    def tick(self, now_ns: int) -> None:
        """Take up what waited and may go on now, or has waited long enough."""
        self._answer(self._admission.tick(now_ns, self.backlog()), now_ns)

    def committed(self, publish: Publish, base_offset: int, stamp_ms: int, now_ns: int) -> None:
        """The batch is on disk on a majority and applied. `tick` when all that were applied with it are told."""
        traffic = self.traffic
        traffic.batches += 1
        traffic.records += publish.header.count
        traffic.size_bytes += len(publish.batch)
        self._placed(publish)
        self._forget(publish)
        published = Published(self._partition, base_offset, stamp_ms, publish.throttle_ms, False)
        publish.promise.resolve(published)
        for follower, duplicate in publish.followers:
            follower.resolve(Published(self._partition, base_offset, stamp_ms, publish.throttle_ms, duplicate))
        self._give_back(publish, now_ns)

    def release_client(self, client: str) -> None:
        """A connection is gone: what waits for it is dropped; what is proposed goes on to be committed."""
        self._admission.cancel_owner(client)
        gone = Closed("the client is gone; its publish was not stored")
        for ticket in [ticket for ticket, publish in self._waiting.items() if publish.client == client]:
            self._drop(self._waiting.pop(ticket), gone)

    def release_clients(self, prefix: str) -> None:
        """As `release_client` for everyone whose name begins so: a node is gone with its clients."""
        for client in dict.fromkeys(publish.client for publish in self._waiting.values()):
            if client.startswith(prefix):
                self.release_client(client)

    def reset(self, error: PlaitError, now_ns: int) -> None:
        """This replica leads no more: what waited, or was about to be proposed, is answered with the error."""
        waiting, self._waiting = self._waiting, {}
        for ticket, publish in waiting.items():
            self._admission.cancel(ticket)
            self._drop(publish, error)
        proposals, self.proposals = self.proposals, []
        for _, publish in proposals:
            self.lost(publish, error, now_ns)

    def withdraw(self) -> None:
        """What is among `proposals` will not be proposed: the offsets and sequences that it was given are free."""
        for _, publish in reversed(self.proposals):
            self.proposed_next -= publish.header.count
            if self._unplaced and self._unplaced[-1] == self.proposed_next:
                self._unplaced.pop()
            if publish.header.producer_id >= 0:
                self._producers.withdraw()
        self.proposals.clear()

    def lost(self, publish: Publish, error: PlaitError, now_ns: int) -> None:
        """An admitted batch will not be heard of again."""
        self._drop(publish, error)
        self._give_back(publish, now_ns)

    def backlog(self) -> Backlog:
        """What the limits of a queue are about; not counted where there are none."""
        if not self._admission.limits_backlog:
            return NO_BACKLOG
        return Backlog(self._state.backlog_records(), self._state.backlog_bytes())

    def _was_taken(self, publish: Publish) -> bool:
        """Whether its node sends it again, and the first one was taken: then that one's answer is for both."""
        origin = publish.origin
        if origin == NO_ORIGIN:
            return False
        first = self._by_origin.get(origin)
        if first is not None:
            first.followers.append((publish.promise, False))
            return True
        found = self._state.origins.find(origin)
        if isinstance(found, Stored):
            stored = Published(self._partition, found.base_offset, found.stamp_ms, 0, False)
            publish.promise.resolve(stored)
        elif isinstance(found, Forgotten):
            publish.promise.reject(
                OutcomeUnknown(
                    f"{self._name} was sent a publish again so late that it does not know any more whether the "
                    "first one was stored; this one was not: an idempotent producer may send it again",
                    forgotten=True,
                )
            )
        return found is not None

    def _is_repetition(self, publish: Publish) -> bool:
        header = publish.header
        if header.producer_id < 0:
            return False
        found = self._producers.find(header)
        if isinstance(found, Duplicate):
            publish.promise.resolve(
                Published(self._partition, found.base_offset, self._state.log_time_ms, 0, True)
            )
            return True
        if isinstance(found, InFlight):
            self._in_flight[found.key].followers.append((publish.promise, True))
            return True
        return False

    def _give_back(self, publish: Publish, now_ns: int) -> None:
        """Its permit ends; whoever waits is served by the next `tick`, which admission asks for."""
        if publish.permit is not None:
            self._admission.give_back(now_ns, publish.permit)

    def _answer(self, answers: list[Answer], now_ns: int) -> None:
        for answer in answers:
            self._decide(self._waiting.pop(answer.ticket), answer.outcome, now_ns)

    def _decide(self, publish: Publish, outcome: Admit | Evict | Refuse, now_ns: int) -> None:
        if isinstance(outcome, Refuse):
            self._drop(publish, outcome.error(self._name, self._partition))
            return
        publish.permit, publish.throttle_ms = outcome.permit, outcome.throttle_ms
        if publish.promise.abandoned and not publish.followers:
            self._drop(publish, Closed("nobody waits for the publish any more; it was not stored"))
            self._give_back(publish, now_ns)
            return
        if not self._begin_sequence(publish):
            self._give_back(publish, now_ns)
            return
        if isinstance(outcome, Evict):
            self.evict(outcome)
        self._propose(publish)

    def _begin_sequence(self, publish: Publish) -> bool:
        """Whether the batch follows its producer's last one; if not, it is answered."""
        if publish.header.producer_id < 0:
            return True
        if self._is_repetition(publish):  # it waited, and the first of the two went ahead meanwhile
            self._forget(publish)
            for follower, _ in publish.followers:
                publish.promise.then(follower.take)
            return False
        try:
            if publish.header.is_transactional:
                self._state.transactions.check(self._name, publish.header, len(publish.wishes))
            self._producers.begin(publish.header, self.proposed_next)
        except PlaitError as error:
            self._drop(publish, error)
            return False
        self._in_flight[_key(publish.header)] = publish
        return True

    def _propose(self, publish: Publish) -> None:
        header = publish.header
        parts = assigned(publish.batch, self.proposed_next, 0)
        specials = self._specials(publish)
        payload = encode_batch(self.stamp_ms, publish.origin, parts, specials)
        if publish.origin != NO_ORIGIN:
            self._by_origin[publish.origin] = publish
        self.proposals.append((Proposal(KIND_BATCH, self.proposed_next, header.count, payload), publish))
        self.proposed_next += header.count

    def _look_at_keys(self, publish: Publish) -> PlaitError | None:
        """Why a compacted topic does not take it. Dead letters are taken without keys: who could give them any?"""
        if publish.header.producer_id >= OUTBOX_PRODUCERS or publish.asked is not None:
            return None
        try:
            check_keys(publish.batch, publish.header)
        except PlaitError as error:
            return error
        return None

    def _look_at_letters(self, publish: Publish) -> PlaitError | None:
        """Why a queue with a limit takes nothing: as much as it may hold waits for its dead-letter queue.

        Dead letters of others it takes: two queues that are each other's would wait for each other for ever."""
        if not self._admission.limits_backlog or publish.header.producer_id >= OUTBOX_PRODUCERS:
            return None
        limits, records = self._admission.limits, self._state.outbox.records
        size_bytes = records * self._state.mean_record_bytes()
        if (limits.backlog_records is None or records < max(limits.backlog_records, LETTERS_RECORDS_MIN)) and (
            limits.backlog_bytes is None or size_bytes < max(limits.backlog_bytes, LETTERS_BYTES_MIN)
        ):
            return None
        return Overloaded(
            f"{records:,} messages that {self._name} has given up wait for its dead-letter queue, which does not "
            "take them; nothing was stored: see to it that it is there and has room, or name another one",
            reason="dead-letters",
            retry_after_ms=LETTERS_RETRY_MS,
        )

    def _look_at_wishes(self, publish: Publish, settings: QueueSettings) -> PlaitError | None:
        """Note what the records ask for; why that cannot be."""
        try:
            publish.wishes = wishes_of(publish.batch, publish.header, settings, publish.asked)
            if publish.wishes:
                check_features(SPECIALS_FEATURE, self.features())
        except PlaitError as error:
            return error
        state = self._state
        if not publish.wishes:
            return None
        if len(publish.wishes) > WISHES_MAX:
            return BadRequest(
                f"{len(publish.wishes):,} messages of the batch ask for something else than the one before them, "
                f"{WISHES_MAX:,} is the limit; nothing was stored: publish them in smaller batches"
            )
        names = state.dedup.is_full(self.stamp_ms) and any(wish.delivery.dedup for wish in publish.wishes)
        if names or state.specials >= SPECIALS_MAX:
            return Overloaded(
                f"{self._name} has {state.specials:,} messages that wait for their time or turn and "
                f"{len(state.dedup):,} deduplication ids, and takes no more of these now; nothing was stored",
                reason="specials",
                retry_after_ms=SPECIALS_RETRY_MS,
            )
        return None

    def _specials(self, publish: Publish) -> Sequence[Special]:
        if publish.header.is_transactional:
            self._unplaced.append(self.proposed_next)
        if not publish.wishes or self.settings is None:
            return ()
        specials = list(specials_of(publish.wishes, self.stamp_ms, self.settings))
        if any(not each.is_plain for each in specials) and not publish.header.is_transactional:
            self._unplaced.append(self.proposed_next)
        return specials

    def _placed(self, publish: Publish) -> None:
        """Its records are where they belong in the order of leasing."""
        if publish.wishes or publish.header.is_transactional:
            while self._unplaced and self._unplaced[0] < self._state.next_offset:
                self._unplaced.popleft()

    def _drop(self, publish: Publish, error: PlaitError) -> None:
        """It ends with an error, for everyone who waits for it."""
        self._forget(publish)
        for promise in (publish.promise, *(follower for follower, _ in publish.followers)):
            promise.reject(error)

    def _forget(self, publish: Publish) -> None:
        if publish.header.producer_id >= 0 and self._in_flight.get(_key(publish.header)) is publish:
            del self._in_flight[_key(publish.header)]
        if self._by_origin.get(publish.origin) is publish:
            del self._by_origin[publish.origin]


def _key(header: BatchHeader) -> tuple[int, int, int]:
    return header.producer_id, header.producer_epoch, header.base_sequence


def _with_keys(batch: Buffer, header: BatchHeader, open_bytes: int) -> list[Wish] | None:
    """Nothing, if all records have a key; None: with less than BATCH_OPEN_BYTES that takes long to say."""
    if header.count > LOOK_HERE_RECORDS and open_bytes < BATCH_OPEN_BYTES:
        return None
    check_keys(batch, header, open_bytes)
    return []


def eviction_command(state: PartitionState, outcome: Evict, publishing: Publishing) -> list[Any]:
    """Build the command that drops or dead-letters the oldest records of a full queue.

    The incoming records are never evicted, so a queue whose other records are all leased stays over its limit.
    The command removes no more than the excess at apply time: the incoming batch may be a duplicate, and the
    size of the evicted records is not known earlier.
    """
    by_bytes = -(-outcome.size_bytes // max(1, state.mean_record_bytes()))
    kind = Command.DEAD_LETTER if outcome.to_dead_letter else Command.DROP
    keeps = [outcome.keeps] if publishing.features() >= DEPTH_FEATURE else []
    return [kind, QUEUE_SUBSCRIPTION, max(outcome.records, by_bytes), publishing.proposed_next, *keeps]
