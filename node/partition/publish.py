"""The leader's publish path: deduplication, validation, admission and offset assignment.

The state here covers publishes that are not committed yet. It is not replicated and starts empty in each term.

Begin with `PublishHandler.offer`, which answers retries, validates the batch and asks for admission. `_decide`
acts on the answer, at once or after backpressure, and `_propose` builds the log entry. `on_committed` responds.

Terms:
- A batch with a negative producer id has no idempotent producer of its own.
- A "merged" batch holds single records of several idempotent producers, which a node has combined.
- Producer ids from OUTBOX_PRODUCERS on belong to the broker itself, when it moves dead letters or redrives them.
- Most records can be leased before their batch commits.
- "Admission" applies backpressure and the backlog limits. A queue's "length limit" is separate from those: it is
  RabbitMQ's max-length, which counts only ready messages.
- A "routed" dead letter is one that arrives through a dead-letter exchange.
- A "stamp" is the part of a log entry that stores the records' Redis stream IDs.

There are three ways to fail a publish, and each includes the one before:
- `refuse` rejects its promise. It confirms the leadership before it gives a final error, because a deposed leader
  may have outdated state.
- `_reject` also reports the error to `on_refused`, forgets the publish, and rejects the retries that wait for it.
- `on_failed` also frees the capacity that admission has reserved for it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import Any

from msgspec import Struct, field

from cluster.admission.limits import NO_BACKLOG, Backlog
from cluster.admission.outcomes import Admit, Evict, Permit, Refuse, WaitResult
from cluster.admission.partition import PartitionAdmission
from cluster.model.features import FEATURES, LEVEL_11
from cluster.model.topic_settings import QueueSettings, Settings, TopicSettings
from node.delivery.attributes import RecordAttributes
from node.partition.counters import TrafficCounters
from node.partition.kafka.openings import Openings
from node.partition.length_limit import LengthLimit, LengthLimiter
from node.partition.mailbox import Published
from node.partition.redis.stream_ids import AppendRequest, IdAssigner
from node.partition.zero_ttl import zero_ttl_indexes
from node.raft_groups.final_answers import refuse
from node.records.decompress import DECODED_BYTES_MAX
from node.records.delivery_options import (
    NO_OPTIONS,
    OptionRun,
    has_no_options,
    missing_fifo_options,
    option_runs_of,
    parse_options,
    refusal,
    resolve_attributes,
    topic_attributes,
    unsupported_options,
)
from node.records.entries import (
    DEDUPLICATES_ANYWHERE,
    HAS_OUTCOMES,
    KEEPS_PRODUCERS,
    KEEPS_SENDERS,
    KIND_BATCH,
    PRODUCER,
    encode_batch,
)
from node.records.job_options import ORDINARY_JOB, in_partition
from node.records.redis.stream_ids import ID_MAX
from node.records.tenants import may_have_sqs_groups
from node.records.validation import INLINE_PARSE_RECORDS, check_keys
from node.state.commands import queues
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS, ROUTED_PRODUCERS, is_outbox_of_queue
from node.state.dedup import KNOWN_DUPLICATE
from node.state.forward_dedup import NO_FORWARD_ID, ForwardId, Stored
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.producers import Duplicate, SpeculativeProducers
from node.structures.ranges import Range
from plait.common.plural import plural
from plait.wire.batch import BatchHeader, assigned, read_header
from plait.wire.batch.header import with_max_timestamp
from plait.wire.errors import (
    FEATURE_LEVEL,
    BadRequest,
    Closed,
    InUse,
    LimitReached,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    PlaitError,
)
from replication.machine.interface import Proposal
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, resolved

PUBLISH_WAIT_MS = 25_000
"""Default and maximum time that a publish waits under backpressure before it is rejected."""
RECORDS_WITH_OPTIONS_MAX = 2_000_000
"""Maximum unacknowledged records per partition with delivery options, such as a delay, TTL or priority."""
RECORDS_WITH_OPTIONS_LARGE_MAX = 100_000_000
"""The maximum while the leader has memory to spare."""
OPTION_CHANGES_MAX = 5_000
"""Maximum records per batch whose delivery options differ from the previous record's. Bounds the apply time."""
OPTIONS_RETRY_MS = 1_000
"""Retry delay suggested when a partition has too many records with delivery options or deduplication ids."""

OUTBOX_RECORDS_MIN = 10_000
"""A bounded queue rejects publishes once its pending dead letters reach both this count and its record limit."""
OUTBOX_BYTES_MIN = 64 << 20
"""A bounded queue rejects publishes once its pending dead letters reach both this size and its byte limit."""
OUTBOX_RETRY_MS = 500
"""Retry delay suggested when a queue has too many pending dead letters."""
RESIZE_RETRY_MS = 100
"""Retry delay suggested for a message group or deduplication id while partitions are being added."""
RESTORE_RETRY_MS = 1_000
"""Retry delay suggested while a partition is being restored."""


_DEFAULT_SETTINGS = TopicSettings()


class BatchKind(IntEnum):
    """How a queue's length limit treats a batch. Nodes send the number."""

    WHOLE = 0
    """Stored or refused as one."""
    DIVISIBLE = 1
    """Single messages that a node has collected, and splits if they are refused."""
    REJECTED = 2
    """Messages that the queue has refused as full, to be stored only as dead letters."""


class Publish(Struct):
    """A request to store one validated batch."""

    batch: Buffer
    header: BatchHeader
    client: str
    """The publishing connection's id, for per-client limits. Prefixed with its node id if forwarded."""
    origin: ForwardId = NO_FORWARD_ID
    """The forwarded request id, which deduplicates retries between nodes."""
    promise: Promise[Published] = field(default_factory=Promise)
    via_node: int = 0
    """The id of the forwarding node, or 0 for a local client."""
    wait_ms: int = PUBLISH_WAIT_MS
    """How long the publish may wait under backpressure before it is rejected."""
    after: int = 0
    """The request number of the sender's publish that must be accepted before this one, or 0 for none."""
    kind: int = BatchKind.WHOLE
    producers: bytes = b""
    """If the batch merges several publishes, the producer of each record, as the log entry stores them."""
    entry_node: int = 0
    """The node of the client's main connection, if it has opened another one here just to reach this leader."""
    permit: Permit | None = None
    """The in-flight capacity that admission has reserved, until the publish commits or fails."""
    throttle_ms: int = 0
    """How long the response asks the producer to pause."""
    retries: list[tuple[Promise[Published], bool]] = field(default_factory=list)
    """Retries that arrived while this publish was in flight, each with the `duplicate` flag for its result."""
    header_options: list[OptionRun] | None = None
    """The delivery options in the records' headers, or None if the batch was not inspected (see `validator`)."""
    validation_error: Exception | None = None
    """A validation error to reject the publish with, unless it is a retry of an accepted batch."""
    options: Sequence[OptionRun] = ()
    """The records' delivery options combined with the queue's settings."""
    placed_for: int = 1
    """The partition count for which its message groups and deduplication ids were checked (placement.py)."""
    duplicate_ids: frozenset[str] = frozenset()
    """The deduplication ids whose first messages are in other partitions."""
    sizes: Sequence[int] = ()
    """The records' body sizes, if the queue limits the bytes of its ready messages."""
    zero_ttl: Sequence[Range] = ()
    """The indexes of records with a TTL of 0, if the queue has a length limit."""
    dropped: Sequence[int] = ()
    """The indexes of records that are stored only to be dropped or dead-lettered, because the queue is full."""
    appends: AppendRequest | None = None
    """The stream appends that the batch holds. Those that get no ID are removed from it before it is proposed."""
    is_outcomes: bool = False
    """Whether the records are jobs' results and errors, and not messages."""


class PublishHandler:
    """Tracks a partition's publishes from arrival to commit."""

    __slots__ = (
        "_admission",
        "_by_forward_id",
        "_in_flight",
        "_name",
        "_newest_expiry_ms",
        "_partition",
        "_producers",
        "_state",
        "_unleasable",
        "_waiting",
        "appends",
        "cluster_is_restoring",
        "evict",
        "features",
        "has_new_sqs_groups",
        "has_spare_memory",
        "has_sqs_groups",
        "is_fifo",
        "is_importing",
        "is_in_grace_period",
        "is_loading",
        "length",
        "log_time_ms",
        "may_drop_from",
        "needs_keys",
        "on_refused",
        "openings",
        "proposals",
        "proposed_next",
        "read_index",
        "settings",
        "stamps_append_time",
        "stream_ids",
        "term",
        "traffic",
    )

    def __init__(
        self,
        name: str,
        partition: int,
        state: PartitionState,
        admission: PartitionAdmission,
        settings: Settings = _DEFAULT_SETTINGS,
    ) -> None:
        self.settings = settings
        self.features: Callable[[], int] = lambda: FEATURES
        self.needs_keys = False
        """Whether records must have keys because the topic is compacted."""
        self.is_fifo = False
        """Whether messages must have a group because this is an SQS FIFO queue."""
        self.stamps_append_time = False
        """Whether the leader replaces the producer's timestamps with its own (Kafka's LogAppendTime)."""
        self.is_importing = False
        """Whether publishes are refused because a backup is being restored (node/partition/backup/importer.py)."""
        self.is_in_grace_period = False
        """Whether the time has recently jumped forward (node/clock/monitor.py)."""
        self.is_loading = False
        """Whether the catalogue says that a restore is loading this topic. Unlike `is_importing`, it is set even
        before the restore reaches this partition.
        """
        self.cluster_is_restoring: Callable[[], bool] = lambda: False
        self.has_sqs_groups = False
        """Whether a batch had a MessageGroupId, which makes a standard queue fair."""
        self.has_new_sqs_groups = False
        """Set together with `has_sqs_groups`, and cleared once the leader has updated the queue's rules."""
        self.term = 0
        """The leader's Raft term, which each batch stores as its leader epoch."""
        self._name = name
        self._partition = partition
        self._state = state
        self._admission = admission
        self._producers = SpeculativeProducers(state.producers)
        self._waiting: dict[int, Publish] = {}  # by admission ticket
        self._in_flight: dict[tuple[int, int, int], Publish] = {}  # by (producer, epoch, first sequence)
        self._by_forward_id: dict[ForwardId, Publish] = {}  # waiting or proposed publishes
        # The partition replaces these placeholder callbacks with its own.
        self.evict: Callable[[Evict], None] = lambda outcome: None
        self.has_spare_memory: Callable[[], bool] = lambda: False
        self.on_refused: Callable[[PlaitError], None] = lambda error: None
        self.read_index: Callable[[], Promise[int]] = lambda: resolved(0)
        self.length = LengthLimiter(state)
        self.may_drop_from: Callable[[int], bool] = lambda group: False
        """Whether a full queue drops the routed dead letters of a Raft group, instead of making them wait."""
        self.proposed_next = state.next_offset  # the offset after the last proposed record
        self._unleasable: list[int] = []
        """Some records cannot be leased before their batch commits. This has each batch's first such offset."""
        self._newest_expiry_ms = 0  # with a length limit: when the first TTL in the newest batch ends, or 0
        self.proposals: list[tuple[Proposal, Publish]] = []
        self.openings: Openings | None = None
        """The Kafka transactions that may open here with their first batch. None until the term has one."""
        self.stream_ids = IdAssigner(state)
        self.appends: dict[tuple[int, int], Promise[list[int]]] = {}
        """The outcomes of the stream append requests in flight, which their retries wait for."""
        self.log_time_ms = 0
        self.traffic = TrafficCounters()

    def begin_term(self, log_time_ms: int) -> None:
        """Reset for a new term. The whole log must have been applied."""
        self.log_time_ms = log_time_ms
        self.is_importing = self._state.imported.is_active
        self._producers = SpeculativeProducers(self._state.producers)
        self.proposed_next = self._state.next_offset
        self._unleasable.clear()
        self.length.zero_ttl.truncate(0)
        self.stream_ids = IdAssigner(self._state)
        self.openings = None

    @property
    def leasable_next(self) -> int:
        """The offset below which records may be leased without waiting for their batches to commit."""
        return self._unleasable[0] if self._unleasable else self.proposed_next

    def awaits_eviction(self) -> bool:
        """Return whether the leader must enforce the length limit before it expires any records.

        That is so if a record of the newest batch has outlived its TTL while the limit has records to remove.
        RabbitMQ applies the limit before the TTL, and the order decides which reason the dead letters carry.
        """
        newest_are_due = 0 < self._newest_expiry_ms <= self.log_time_ms
        if not newest_are_due:
            return False
        return self.length.has_drops or self.length.must_evict(self.proposed_next)

    def offer(self, publish: Publish, now_ns: int) -> None:
        """Accept a publish for replication, hold it under backpressure, reject it, or answer it as a duplicate."""
        # An expired queue is about to be deleted. Check that before looking for duplicates: a batch that committed
        # after the expiry was reported as failed, so its retry must not succeed.
        if self._state.usage.expired:
            self._reject(publish, self._being_deleted_error())
            return
        if self._handle_forwarded_retry(publish) or self._handle_duplicate(publish):
            return
        if publish.after and not self._follows_accepted(publish):
            publish.promise.reject(behind_refused_error())
            return
        if publish.producers and not self._accepts_each(publish, now_ns):
            publish.promise.reject(Overloaded("the merged publishes were not stored; send each", reason="order"))
            return
        if publish.validation_error is not None:
            refuse(self.read_index, publish.promise, publish.validation_error)
            return
        error = self._check_outbox_limit(publish) if self._state.outbox else None
        if error is None and isinstance(self.settings, QueueSettings):
            error = self._resolve_options(publish, self.settings)
        elif error is None and publish.header_options:
            error = self._resolve_topic_options(publish, publish.header_options)
        if error is not None:
            self._reject(publish, error)
            return
        error = self._validate_keys(publish) if self.needs_keys else None
        if error is not None:
            refuse(self.read_index, publish.promise, error)
            return
        header = publish.header
        outcome = self._admission.request(
            now_ns,
            publish.client,  # the owner, whose waiting publishes `release_client` cancels
            publish.client,  # the producer, the unit of fair queueing
            header.count,
            len(publish.batch),
            self.backlog(),
            publish.wait_ms,
            publish.via_node,
        )
        if isinstance(outcome, (Admit, Evict, Refuse)):
            self._decide(publish, outcome, now_ns)
        else:  # backpressure: it waits until `tick` gets an outcome for its ticket
            self._waiting[outcome.ticket] = publish
            if publish.origin != NO_FORWARD_ID:
                self._by_forward_id[publish.origin] = publish

    def propose_outcomes(self, batch: bytes) -> int:
        """Propose jobs' results or errors, and return their first offset. As for acks, no limit applies."""
        first = self.proposed_next
        self._unleasable.append(first)
        self._propose(Publish(batch, read_header(batch), client="", is_outcomes=True))
        self.length.add_outcomes(first, self.proposed_next - 1)
        return first

    def validator(self, publish: Publish, *, queued: bool) -> Callable[[int], list[OptionRun] | None] | None:
        """Return the potentially slow check to run before `offer`, or None if the batch needs none.

        The check takes a limit on the decoded bytes. The caller stores its result in `publish.header_options`.
        `queued` says that earlier batches of the client are still being checked. This one then gets a check even
        if it has no options, so that it does not overtake them.
        """
        if isinstance(self.settings, QueueSettings):
            if self.settings.rules.has_strict_priorities:
                return partial(parse_options, publish.batch, publish.header, is_strict=True)
            if not queued and has_no_options(publish.batch, publish.header):
                publish.header_options = []
                return None
            return partial(parse_options, publish.batch, publish.header)
        if publish.header.producer_id >= OUTBOX_PRODUCERS:  # dead letters keep options that have no effect here
            return None
        if not (queued or self.needs_keys) and has_no_options(publish.batch, publish.header):
            return None
        return partial(_inspect_for_topic, publish.batch, publish.header, self.needs_keys)

    def lasting_refusal(self) -> PlaitError | None:
        """Return the error that any publish would get now, and that waiting would not avoid."""
        if self._state.mirror.is_locked:
            return mirrored_error(self._name)
        refused = self._admission.storage_refusal(self.backlog())
        return None if refused is None else refused.error(self._name, self._partition)

    def is_held_for_resize(self) -> bool:
        return self._state.resize_hold.holds(self.settings.partitions, self.log_time_ms)

    def tick(self, now_ns: int) -> None:
        """Admit waiting publishes that now fit, and reject those that have timed out."""
        self._resume_waiting(self._admission.tick(now_ns, self.backlog()), now_ns)

    def on_committed(self, publish: Publish, base_offset: int, log_time_ms: int, now_ns: int) -> None:
        """Acknowledge a committed batch to its producer. Call `tick` afterwards to admit waiting publishes."""
        if self._state.usage.expired:  # the queue was found empty or unused before this batch arrived
            self.on_failed(publish, self._being_deleted_error(), now_ns)
            return
        if publish.is_outcomes:
            self._mark_leasable(publish)
            return
        traffic = self.traffic
        traffic.batches += 1
        traffic.records += publish.header.count
        traffic.size_bytes += len(publish.batch)
        self._mark_leasable(publish)
        self._forget(publish)
        start_offset = self._state.start_offset
        duplicate = False
        published = Published(
            self._partition, base_offset, log_time_ms, publish.throttle_ms, duplicate, start_offset
        )
        publish.promise.resolve(published)
        for retry, is_duplicate in publish.retries:
            retry.resolve(Published(self._partition, base_offset, log_time_ms, publish.throttle_ms, is_duplicate))
        self._release_permit(publish, now_ns)

    def release_client(self, client: str) -> None:
        """Drop a disconnected client's waiting publishes. Those already proposed still commit."""
        self._admission.cancel_owner(client)
        error = Closed("the client disconnected; its publish was not stored")
        for ticket in [ticket for ticket, publish in self._waiting.items() if publish.client == client]:
            self._reject(self._waiting.pop(ticket), error)

    def release_clients(self, prefix: str) -> None:
        """Drop the waiting publishes of all clients whose names start with `prefix`."""
        for client in dict.fromkeys(publish.client for publish in self._waiting.values()):
            if client.startswith(prefix):
                self.release_client(client)

    def reset(self, error: PlaitError, now_ns: int) -> None:
        """Reject every publish that has not been proposed, because leadership has ended."""
        self.length.reset()
        waiting = self._waiting
        self._waiting = {}
        for ticket, publish in waiting.items():
            self._admission.cancel(ticket)
            self._reject(publish, error)
        proposals = self.proposals
        self.proposals = []
        for _, publish in proposals:
            self.on_failed(publish, error, now_ns)

    def withdraw(self) -> None:
        """Discard `proposals` and roll back the offsets and sequence numbers assigned to them."""
        for _, publish in reversed(self.proposals):
            self.proposed_next -= publish.header.count
            if self._unleasable and self._unleasable[-1] >= self.proposed_next:
                self._unleasable.pop()
            if publish.producers:  # a merged batch has a sequence number for each record
                for _ in range(publish.header.count):
                    self._producers.withdraw()
            elif publish.header.producer_id >= 0:
                self._producers.withdraw()
        self.length.withdraw(self.proposed_next)
        self.stream_ids.withdraw(self.proposed_next)
        self.proposals.clear()

    def on_failed(self, publish: Publish, error: PlaitError, now_ns: int) -> None:
        """Fail a publish that was already accepted, and free the in-flight capacity that it reserved."""
        self._reject(publish, error)
        self._release_permit(publish, now_ns)

    def backlog(self) -> Backlog:
        """Return the backlog to check against the queue's limits, or NO_BACKLOG if it has no limits."""
        if not self._admission.limits_backlog:
            return NO_BACKLOG
        return Backlog(self._state.backlog_records(), self._state.backlog_bytes())

    def _being_deleted_error(self) -> NotFound:
        return NotFound(f"{self._name} is being deleted; nothing was stored")

    def _awaits_import(self) -> bool:
        """Return whether a running restore may still import this empty partition."""
        return not self._state.imported.export_id and (self.is_loading or self.cluster_is_restoring())

    def _handle_forwarded_retry(self, publish: Publish) -> bool:
        """Give a forwarded retry the result of the original request. Return False if `publish` is not a retry."""
        origin = publish.origin
        if origin == NO_FORWARD_ID:
            return False
        first = self._by_forward_id.get(origin)
        if first is not None:
            first.retries.append((publish.promise, False))  # not a `duplicate`: a node resent it, not the client
            return True
        original = self._state.forward_dedup.find(origin)
        if original is None:
            return False
        if isinstance(original, Stored):
            stored = Published(
                self._partition, original.base_offset, original.log_time_ms, throttle_ms=0, duplicate=False
            )
            publish.promise.resolve(stored)
        else:
            publish.promise.reject(
                OutcomeUnknown(
                    f"a forwarded publish was retried too late for {self._name} to know whether the "
                    "first attempt was stored; the retry was not stored, and an idempotent producer can "
                    "send it again safely",
                    forgotten=True,
                )
            )
        return True

    def _follows_accepted(self, publish: Publish) -> bool:
        """Return whether the publish named by `after` is stored, proposed, or waits ahead of this one."""
        sender, _ = publish.origin
        previous = sender, publish.after
        return previous in self._by_forward_id or isinstance(self._state.forward_dedup.find(previous), Stored)

    def _accepts_each(self, merged: Publish, now_ns: int) -> bool:
        """Return whether all parts of a merged batch are new and in order, and meet no limit."""
        return (
            self.length.limit is None
            and self._admission.has_room(now_ns, merged.header.count, len(merged.batch), self.backlog())
            and self._producers.are_next(PRODUCER.iter_unpack(merged.producers))
        )

    def _handle_duplicate(self, publish: Publish) -> bool:
        """Give a producer's retry the result of its original batch. Return False if `publish` is not a retry."""
        header = publish.header
        if header.producer_id < 0:
            return False
        original = self._producers.find(header)
        if original is None:
            return False
        if isinstance(original, Duplicate):  # the original has committed
            publish.promise.resolve(
                Published(
                    self._partition, original.base_offset, self._state.log_time_ms, throttle_ms=0, duplicate=True
                )
            )
        elif original.key in self._in_flight:
            self._in_flight[original.key].retries.append((publish.promise, True))  # answered as a `duplicate`
        else:  # the original is in flight as part of a merged batch
            self._retry_of_part(original.key).then(publish.promise.complete_from)
        return True

    def _retry_of_part(self, key: tuple[int, int, int]) -> Promise[Published]:
        """Return the result for a producer's retry of a record that is in flight in a merged batch."""
        for merged in self._by_forward_id.values():
            producers = list(PRODUCER.iter_unpack(merged.producers))
            if key in producers:
                whole: Promise[Published] = Promise()
                merged.retries.append((whole, True))
                return whole.map(partial(Published.part, index=producers.index(key)))
        raise AssertionError(f"no publish of producer {key[0]} is in flight")

    def _release_permit(self, publish: Publish, now_ns: int) -> None:
        """Free the in-flight capacity that the publish reserved. Waiting publishes get it at the next `tick`."""
        if publish.permit is not None:
            self._admission.release_permit(now_ns, publish.permit)

    def _resume_waiting(self, results: list[WaitResult], now_ns: int) -> None:
        for result in results:
            self._decide(self._waiting.pop(result.ticket), result.outcome, now_ns, waited=True)

    def _decide(
        self, publish: Publish, outcome: Admit | Evict | Refuse, now_ns: int, *, waited: bool = False
    ) -> None:
        """Act on the outcome of admission: reject the publish, or make the last checks and propose it."""
        if isinstance(outcome, Refuse):
            self._reject(publish, outcome.error(self._name, self._partition))
            return
        publish.permit = outcome.permit
        publish.throttle_ms = outcome.throttle_ms
        if publish.promise.abandoned and not publish.retries:  # nobody waits for the result any more
            self._reject(publish, Closed("the publish was cancelled and not stored"))
            self._release_permit(publish, now_ns)
            return
        # The publish that this one must follow may have been refused during the wait.
        if waited and publish.after and not self._follows_accepted(publish):
            self.on_failed(publish, behind_refused_error(), now_ns)
            return
        # An empty partition must stay empty while a restore may still fill it.
        is_empty = self.proposed_next == 0
        if self.is_importing or (is_empty and self._awaits_import()):
            cause = f"{self._name} is being restored from a backup; nothing was stored: wait for `plait restore`"
            self.on_failed(publish, Overloaded(cause, reason="restore", retry_after_ms=RESTORE_RETRY_MS), now_ns)
            return
        if self._state.mirror.is_locked:
            self.on_failed(publish, mirrored_error(self._name), now_ns)
            return
        if publish.options and self._awaits_resize(publish):
            cause = f"{self._name} is getting more partitions; nothing was stored; try again"
            self.on_failed(publish, Overloaded(cause, reason="placement", retry_after_ms=RESIZE_RETRY_MS), now_ns)
            return
        limit = self.length.limit
        error = self._check_length(publish, limit, now_ns) if limit else None
        if error is not None:
            self.on_failed(publish, error, now_ns)
            return
        if publish.appends is not None:
            self._propose_appends(publish, publish.appends, now_ns)
            return
        # Once Redis clients use the topic as a stream, the records of other clients need stream IDs too.
        needs_ids = self.stream_ids.is_active
        error = self._check_ids_left(publish) if needs_ids else None
        if error is not None:
            self.on_failed(publish, error, now_ns)
            return
        if not self._begin_sequence(publish, waited):
            self._release_permit(publish, now_ns)
            return
        if isinstance(outcome, Evict):
            self.evict(outcome)
        if needs_ids:
            stamp = self.stream_ids.stamp_records(publish.header.count, self.proposed_next, self.log_time_ms)
            self._propose(publish, stamp.encode())
        else:
            self._propose(publish)

    def _awaits_resize(self, publish: Publish) -> bool:
        """Return whether a batch has message groups or ids that depend on an outdated partition count."""
        is_from_client = publish.header.producer_id < OUTBOX_PRODUCERS
        is_outdated = (
            is_from_client and publish.placed_for != self.settings.partitions and self.features() >= LEVEL_11
        )
        if not (is_outdated or self.is_held_for_resize()):
            return False
        return any(run.delivery.group or run.delivery.dedup or run.job_options.unique for run in publish.options)

    def _check_length(self, publish: Publish, limit: LengthLimit, now_ns: int) -> PlaitError | None:
        """Set `publish.sizes`, `zero_ttl` and `dropped`. Return an error if the length limit rejects the batch."""
        try:
            publish.sizes = self.length.measure(publish.batch, publish.header)
        except PlaitError as error:
            return error
        header = publish.header
        end = self.proposed_next  # the end of the queue, before this batch
        if publish.kind == BatchKind.REJECTED:
            publish.dropped = range(header.count)
            return None
        if publish.options:
            publish.zero_ttl = self._zero_ttl_indexes(publish)
        # The producer id of dead letters from an exchange is ROUTED_PRODUCERS plus their source's Raft group.
        is_from_exchange = header.producer_id >= ROUTED_PRODUCERS
        if is_from_exchange and self.may_drop_from(header.producer_id - ROUTED_PRODUCERS):
            if not limit.is_quorum:  # a quorum queue takes such dead letters even if it is full
                publish.dropped = list(self.length.rejected(header.count, publish.sizes, end, publish.zero_ttl))
            return None
        rejected = self.length.rejected(header.count, publish.sizes, end, publish.zero_ttl)
        fitting_records = next(rejected, header.count)  # the number of records before the first rejected one
        # What is larger than the whole limit could never fit. `admits_oversized` accepts it anyway if no other
        # message waits in the queue. It is asked about the smallest part that the sender could send on its own.
        if is_from_exchange:
            # Routed dead letters can be resent one by one, so that part is the first record.
            first_is_rejected = fitting_records == 0
            allows_records = limit.records != 0
            if first_is_rejected and allows_records and self.length.admits_oversized(1, publish.sizes[:1], end):
                fitting_records = 1
        if fitting_records == header.count:
            return None
        is_indivisible = not is_from_exchange and publish.kind == BatchKind.WHOLE
        if is_indivisible and self.length.admits_oversized(header.count, publish.sizes, end):
            return None
        full_error = self._admission.refuse_as_full(now_ns).error(self._name, self._partition)
        if is_from_exchange and isinstance(full_error, Overloaded):
            full_error.details["fits"] = fitting_records  # tells the sender how many records there is room for
        return full_error

    def _zero_ttl_indexes(self, publish: Publish) -> list[Range]:
        if not isinstance(self.settings, QueueSettings) or publish.header.is_transactional:
            return []
        attributes = resolve_attributes(publish.options, self.log_time_ms, self.settings)
        return zero_ttl_indexes(attributes, self.log_time_ms)

    def _propose_appends(self, publish: Publish, appends: AppendRequest, now_ns: int) -> None:
        """Assign stream IDs to Redis XADDs, and propose the XADDs that got one."""
        # A pipelined request must directly follow the request that its `after` names.
        if appends.after and not self.stream_ids.is_next(appends):
            self.on_failed(publish, behind_refused_error(), now_ns)
            return
        stamp = self.stream_ids.stamp_appends(appends, self.proposed_next, self.log_time_ms)
        if not stamp.runs:  # every append was refused or is a repeat, so nothing is stored
            publish.promise.resolve(
                Published(
                    self._partition, base_offset=-1, timestamp_ms=self.log_time_ms, throttle_ms=0, duplicate=False
                )
            )
            self._release_permit(publish, now_ns)
            return
        if stamp.skipped:  # rebuild the batch without the appends that got no ID
            publish.batch = appends.batch(publish.header.base_timestamp_ms)
            publish.header = read_header(publish.batch)
        self._propose(publish, stamp.encode())

    def _check_ids_left(self, publish: Publish) -> PlaitError | None:
        if self.stream_ids.last_id(self.proposed_next, self.log_time_ms) + publish.header.count <= ID_MAX:
            return None
        return LimitReached(
            f"a Redis client has used up the stream IDs of {self._name}; nothing was stored: recreate the topic",
            reason="stream_ids",
        )

    def _begin_sequence(self, publish: Publish, waited: bool) -> bool:
        """Register the batch's producer sequence. If it is a duplicate or invalid, answer it and return False."""
        if publish.header.producer_id < 0:
            if publish.producers:  # a merged batch has a producer for each record
                self._producers.begin_each(PRODUCER.iter_unpack(publish.producers), self.proposed_next)
            return True
        if waited and self._handle_duplicate(publish):  # the original was admitted in the meantime
            self._forget(publish)
            for retry, _ in publish.retries:  # the retries of this duplicate get the same answer as it does
                publish.promise.then(retry.complete_from)
            return False
        try:
            if publish.header.is_transactional and not self._opens_transaction(publish.header):
                self._state.transactions.check(self._name, publish.header, len(publish.options))
            self._producers.begin(publish.header, self.proposed_next)
        except PlaitError as error:
            self._reject(publish, error)
            return False
        self._in_flight[_key(publish.header)] = publish
        return True

    def _opens_transaction(self, header: BatchHeader) -> bool:
        if self.openings is None:
            return False
        return self.openings.open(self.log_time_ms, header.producer_id, header.producer_epoch)

    def _propose(self, publish: Publish, stamp: bytes = b"") -> None:
        header = publish.header
        batch = publish.batch
        if self.stamps_append_time:
            batch = with_max_timestamp(batch, self.log_time_ms, append_time=True)
        parts = assigned(batch, self.proposed_next, self.term)  # with its base offset and leader epoch set
        attributes = self._attributes(publish)
        if self.length.limit is not None and not publish.is_outcomes:
            expiries_ms = (attrs.expires_at_ms for attrs in attributes if attrs.expires_at_ms)
            self._newest_expiry_ms = min(expiries_ms, default=0)
        if publish.sizes:
            attributes = self.length.with_sizes(attributes, publish.sizes, self.proposed_next)
        if publish.zero_ttl:
            self.length.zero_ttl.add(publish.zero_ttl, self.proposed_next)
        if publish.dropped:
            self.length.drop(self.proposed_next + index for index in publish.dropped)
        # These flags tell the replicas to keep deduplication entries for longer (node/records/entries.py).
        flags = KEEPS_SENDERS
        if publish.is_outcomes:
            flags |= HAS_OUTCOMES
        if self.is_in_grace_period:
            flags |= KEEPS_PRODUCERS
        if publish.duplicate_ids or (attributes and not self._state.is_queue):
            flags |= DEDUPLICATES_ANYWHERE
        payload = encode_batch(
            self.log_time_ms, publish.origin, parts, attributes, stamp, flags, publish.producers
        )
        if publish.origin != NO_FORWARD_ID:
            self._by_forward_id[publish.origin] = publish
        self.proposals.append((Proposal(KIND_BATCH, self.proposed_next, header.count, payload), publish))
        self.proposed_next += header.count

    def _validate_keys(self, publish: Publish) -> PlaitError | None:
        """Return an error if a record for a compacted topic has no key. Dead letters are exempt.

        If `header_options` is set, the check from `validator` has already verified the keys.
        """
        if publish.header.producer_id >= OUTBOX_PRODUCERS or publish.header_options is not None:
            return None
        try:
            check_keys(publish.batch, publish.header)
        except PlaitError as error:
            return error
        return None

    def _check_outbox_limit(self, publish: Publish) -> PlaitError | None:
        """Return Overloaded if a bounded queue has too many pending dead letters.

        Incoming dead letters are exempt, or two queues that dead-letter to each other would deadlock.
        """
        if publish.header.producer_id >= OUTBOX_PRODUCERS:
            return None
        records_max = self._admission.limits.backlog_records
        bytes_max = self._admission.limits.backlog_bytes
        if (length := self.length.limit) is not None:
            # Where there is no backlog limit, use the length limit.
            records_max = records_max or length.records
            bytes_max = bytes_max or length.size_bytes
        records = self._state.outbox.records
        size_bytes = records * self._state.mean_record_bytes()
        too_many = records_max is not None and records >= max(records_max, OUTBOX_RECORDS_MIN)
        too_large = bytes_max is not None and size_bytes >= max(bytes_max, OUTBOX_BYTES_MIN)
        if not too_many and not too_large:
            return None
        return Overloaded(
            f"{self._name} has {plural(records, 'dead letter')} waiting for its dead-letter queue; nothing "
            "was stored: make sure that the dead-letter queue exists and has room, or configure another "
            "one",
            reason="dead-letters",
            retry_after_ms=OUTBOX_RETRY_MS,
        )

    def _resolve_options(self, publish: Publish, settings: QueueSettings) -> PlaitError | None:
        """Set `publish.options`. Return an error if the delivery options are invalid or exceed a limit."""
        try:
            publish.options = option_runs_of(publish.batch, publish.header, settings, publish.header_options)
        except PlaitError as error:
            return error
        # Also note the first batch that may have an SQS MessageGroupId (see `has_sqs_groups`).
        # The SQS gateway publishes without a producer id, so batches of idempotent clients need no search.
        is_from_idempotent_client = publish.producers or 0 <= publish.header.producer_id < OUTBOX_PRODUCERS
        may_be_from_sqs = not is_from_idempotent_client and not settings.rules.by_amqp
        if may_be_from_sqs and not self.has_sqs_groups:
            self.has_sqs_groups = may_have_sqs_groups(publish.batch)
            self.has_new_sqs_groups = self.has_sqs_groups
        is_from_client = publish.header.producer_id < OUTBOX_PRODUCERS
        if self.is_fifo and is_from_client:
            runs = publish.options or [OptionRun(0, publish.header.last_offset_delta, NO_OPTIONS)]
            if (missing := missing_fifo_options(self._name, settings, runs)) is not None:
                return missing
        if not publish.options:
            return None
        unsupported = unsupported_options(self._name, settings, publish.options) if is_from_client else None
        return unsupported or self._resolve_jobs(publish) or self._check_option_limits(publish)

    def _resolve_jobs(self, publish: Publish) -> PlaitError | None:
        """Adjust the jobs among `publish.options` to this partition. Return an error if it cannot honour them."""
        jobs = [run for run in publish.options if run.job]
        if not jobs:
            return None
        header = publish.header
        is_from_client = header.producer_id < OUTBOX_PRODUCERS
        has_level = self.features() >= LEVEL_11
        if is_from_client and not has_level:
            error = refusal(jobs, "jobs need feature level 11; nothing was stored: upgrade all nodes")
            error.details["reason"] = FEATURE_LEVEL
            return error
        special = [run for run in jobs if run.job != ORDINARY_JOB]
        if header.is_transactional and any(run.job_options.unique or run.job_options.after for run in special):
            return refusal(special, "a transaction cannot publish a unique job or a callback; nothing was stored")
        if is_outbox_of_queue(header.producer_id) or not has_level:  # the job has ended in its own queue
            publish.options = [run._replace(job=b"") for run in publish.options]
        elif special:
            publish.options = [run._replace(job=in_partition(run.job, self._partition)) for run in publish.options]
        return None

    def _resolve_topic_options(self, publish: Publish, runs: list[OptionRun]) -> PlaitError | None:
        """Like `_resolve_options`, for a topic, which honours only deduplication ids."""
        error = unsupported_options(self._name, self.settings, runs)
        publish.options = [run for run in runs if run.delivery.dedup]
        if error is not None or not publish.options:
            return error
        if self.features() < LEVEL_11:
            return refusal(
                publish.options,
                f"{self._name} is a topic, which deduplicates from feature level 11 on; nothing was stored: "
                "upgrade all nodes",
            )
        return self._check_option_limits(publish)

    def _check_option_limits(self, publish: Publish) -> PlaitError | None:
        state = self._state
        if len(publish.options) > OPTION_CHANGES_MAX:
            return BadRequest(
                f"the batch changes delivery options {len(publish.options):,} times between consecutive "
                f"messages, and {OPTION_CHANGES_MAX:,} is the limit; nothing was stored: publish them in smaller "
                "batches"
            )
        has_memory = self.has_spare_memory()
        records_max = RECORDS_WITH_OPTIONS_LARGE_MAX if has_memory else RECORDS_WITH_OPTIONS_MAX
        is_dedup_full = state.dedup.is_full(self.log_time_ms, has_memory)
        if is_dedup_full and any(run.delivery.dedup for run in publish.options):
            usage = f"{len(state.dedup):,} deduplication ids"
        elif state.attributed_records >= records_max:
            usage = f"{state.attributed_records:,} messages with delivery options"
        else:
            return None
        condition = "" if has_memory else " while its node is short of memory"
        return Overloaded(
            f"{self._name} has {usage}, which is its limit{condition}; nothing was stored; try again later",
            reason="specials",
            retry_after_ms=OPTIONS_RETRY_MS,
        )

    def _attributes(self, publish: Publish) -> Sequence[RecordAttributes]:
        """Return the records' delivery attributes, and note which must commit before they can be leased."""
        if publish.header.is_transactional:
            self._unleasable.append(self.proposed_next)
        if not publish.options:
            return ()
        if isinstance(self.settings, QueueSettings):
            attributes = list(resolve_attributes(publish.options, self.log_time_ms, self.settings))
        else:
            attributes = topic_attributes(publish.options, self.log_time_ms + self.settings.dedup_window_ms)
        if publish.duplicate_ids:
            attributes = [
                attrs._replace(dedup_until_ms=KNOWN_DUPLICATE) if attrs.dedup in publish.duplicate_ids else attrs
                for attrs in attributes
            ]
        # A plain record has no delay, priority, message group or deduplication id, and can be leased at once.
        if (
            any(not attrs.is_plain or attrs.job not in (b"", ORDINARY_JOB) for attrs in attributes)
            and not publish.header.is_transactional
        ):
            leasable_records = self._deliverable_at_once(attributes)
            if leasable_records < publish.header.count:
                self._unleasable.append(self.proposed_next + leasable_records)
        return attributes

    def _deliverable_at_once(self, attributes: Sequence[RecordAttributes]) -> int:
        """Return how many of a new batch's records may go to idle AMQP consumers before the batch commits.

        This applies to records with priorities. As in RabbitMQ, idle consumers get them in the order of arrival.
        Sorting them by priority would have to wait for the commit, during which a short TTL could end.
        """
        if any(attrs.deliver_at_ms or attrs.group or attrs.dedup or attrs.job for attrs in attributes):
            return 0
        credit = self.length.credit()  # how many more messages the AMQP consumers can take
        if not credit:
            return 0
        # The records that already wait in the queue use up the credit first.
        return max(0, credit - self.length.ready_records(self.proposed_next))

    def _mark_leasable(self, publish: Publish) -> None:
        """Allow leasing a batch that had to commit first, because it is transactional or has delivery options."""
        if publish.options or publish.header.is_transactional or publish.is_outcomes:
            while self._unleasable and self._unleasable[0] < self._state.next_offset:
                self._unleasable.pop(0)

    def _reject(self, publish: Publish, error: PlaitError) -> None:
        """Reject a publish and the retries that are waiting for it."""
        self.on_refused(error)
        self._forget(publish)
        for promise in (publish.promise, *(retry for retry, _ in publish.retries)):
            refuse(self.read_index, promise, error)

    def _forget(self, publish: Publish) -> None:
        if self._in_flight:
            key = _key(publish.header)
            if self._in_flight.get(key) is publish:
                del self._in_flight[key]
        if self._by_forward_id.get(publish.origin) is publish:
            del self._by_forward_id[publish.origin]
        if not self._in_flight and not self._by_forward_id:  # an emptied dict keeps its memory until it is cleared
            self._in_flight.clear()
            self._by_forward_id.clear()
            self._producers.drop_applied()


def mirrored_error(name: str) -> InUse:
    return InUse(f"{name} is being mirrored from another broker; nothing was changed: run `plait mirror finish`")


def behind_refused_error() -> Overloaded:
    return Overloaded("an earlier batch was refused, so this one was not stored; resend both", reason="order")


def _key(header: BatchHeader) -> tuple[int, int, int]:
    return header.producer_id, header.producer_epoch, header.base_sequence


def _inspect_for_topic(
    batch: Buffer, header: BatchHeader, needs_keys: bool, max_decoded_bytes: int
) -> list[OptionRun] | None:
    """Return a batch's delivery options. With `needs_keys`, also check that every record has a key.

    Return None if the batch has too many records to check on the event loop. Raises PlaitError.
    """
    if needs_keys:
        is_on_event_loop = max_decoded_bytes < DECODED_BYTES_MAX  # only a thread gets the full limit
        if is_on_event_loop and header.count > INLINE_PARSE_RECORDS:
            return None
        check_keys(batch, header, max_decoded_bytes)
    return parse_options(batch, header, max_decoded_bytes, is_topic=True)


def eviction_command(state: PartitionState, outcome: Evict, publishes: PublishHandler) -> list[Any]:
    """Build the command that drops or dead-letters the oldest records of a full queue.

    The incoming records are never evicted, so a queue whose other records are all leased stays over its limit.
    The number of records is only an estimate. When the command is applied, it stops once the backlog is down to
    `backlog_target`. Only then is it known whether the incoming batch was a duplicate, and how large the evicted
    records are.
    """
    mean_bytes = max(1, state.mean_record_bytes())
    by_bytes = (outcome.size_bytes + mean_bytes - 1) // mean_bytes  # rounded up
    build = queues.dead_letter if outcome.to_dead_letter else queues.drop
    return build(
        QUEUE_SUBSCRIPTION, max(outcome.records, by_bytes), publishes.proposed_next, outcome.backlog_target
    )
