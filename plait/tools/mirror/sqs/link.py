"""Mirrors the queues of one SQS account and region, in either direction.

"Inbound" is from SQS to Plait. The base class, `Link`, says what each public method must do.

A `Task` is the work on one queue, and a `Level` measures how far it is copied. `guard(task)` catches a permanent
error and stores it in `task.problem`, which stops only that task. A `Mover` moves one batch at a time, in a thread
of the pool. `dlq` is the name of a dead-letter queue.
"""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import replace
from urllib.parse import urlsplit

from botocore import exceptions

from plait.common.plural import plural
from plait.tools.mirror.account import Account
from plait.tools.mirror.context import matches
from plait.tools.mirror.link import Item, Level, Link, MirrorError, Preview, Task
from plait.tools.mirror.queue_accounts import check_moved_safely
from plait.tools.mirror.sqs.audit import SqsAudit
from plait.tools.mirror.sqs.mover import RECEIVE_MESSAGES, Mover
from plait.tools.mirror.sqs.service import (
    CONNECTIONS_MAX,
    COUNT_DELAY_S,
    Counts,
    SqsService,
    created_s,
    dead_letter_queue,
)
from plait.wire.errors import PlaitError, Unavailable
from plait.wire.mirror.operations import PartitionStatus

MOVERS_MAX = 8
"""The most movers that work on one queue. Each after the first needs BACKLOG_PER_MOVER waiting messages."""
BACKLOG_PER_MOVER = 1_000
POLL_S = 0.05
RULES_INTERVAL_S = 5.0
_COPIED_ATTRIBUTES = (
    "VisibilityTimeout",
    "DelaySeconds",
    "MaximumMessageSize",
    "MessageRetentionPeriod",
    "ReceiveMessageWaitTimeSeconds",
)
_FIFO_ATTRIBUTES = ("FifoQueue", "ContentBasedDeduplication", "DeduplicationScope", "FifoThroughputLimit")
_QUEUE_NAME = re.compile(r"[\w-]+(\.fifo)?")
"""Plait's other names, such as those of another region, are not for this gateway to list."""
_PROBE_TAG = "plait-mirror"


class SqsLink(Link):
    ERRORS = (exceptions.BotoCoreError, exceptions.ClientError)

    def connect(self) -> None:
        context = self.context
        gateway = context.gateway
        if not gateway.user:  # use a dummy key, or boto3 would sign requests to Plait with the AWS credentials
            gateway = replace(gateway, user="none", password="none")
        self._other = SqsService(context.job.other)
        self._gateway = SqsService(replace(gateway, options={"region": self._other.region} | gateway.options))
        self._source = self._other if context.is_inbound else self._gateway
        self._target = self._gateway if context.is_inbound else self._other
        self._movers: dict[Task, list[Mover]] = {}
        self._moving: dict[Mover, Future[int]] = {}
        self._drained: set[Task] = set()
        """The queues whose last receive, a long poll, found nothing."""
        self._first_counts: dict[Task, int] = {}
        """What the source counted before each queue's first receive, plus what had been moved by then."""
        self._holds: dict[Task, str] = {}
        """Why a queue's messages must not be taken at the moment."""
        self._rules_due_s = time.monotonic() + RULES_INTERVAL_S
        self._audit = SqsAudit(context, self._source, self._target)
        self._pool = context.resources.enter_context(ThreadPoolExecutor(CONNECTIONS_MAX))
        try:
            self._gateway.names()  # tests the login
        except exceptions.ClientError as error:
            if self.translate(error).retriable:
                raise
            raise MirrorError(
                f"Plait's SQS gateway refused the mirror ({error}); run `plait user key create`, "
                "and set PLAIT_MIRROR_GATEWAY to https://KEY:SECRET@HOST:PORT, with %2F for a / in the secret"
            ) from None
        self.check_gateway(self._gateway.cluster_id == context.site.cluster_id)

    def translate(self, error: Exception) -> PlaitError:
        is_transient = isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError)
        if isinstance(error, exceptions.ClientError):
            status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
            is_transient = status >= 500 or "Throttl" in str(error) or "OverLimit" in str(error)
        return Unavailable(str(error)) if is_transient else MirrorError(str(error))

    def survey(self) -> list[Item]:
        """List the wanted queues. A queue that --only selects brings its dead-letter queue along."""
        job = self.context.job
        listed = self._source.names()
        self.context.refuse_itself(self._other.cluster_id == self.context.site.cluster_id)
        names = list(filter(self.context.wants, listed))
        if job.only:
            for name in names:  # the loop also visits appended names, so it follows chains of dead-letter queues
                dlq = dead_letter_queue(self._source.attributes(name))
                if dlq not in listed or dlq in names:
                    continue
                if not self._is_excluded(dlq):
                    names.append(dlq)
        unlisted = [
            item
            for item in self.unlisted(set(listed), is_queue=True)
            if _QUEUE_NAME.fullmatch(item.name) and self.context.wants(item.name)
        ]
        return unlisted + [Item(name, is_queue=True) for name in names]

    def _is_excluded(self, name: str) -> bool:
        return any(matches(name, pattern) for pattern in self.context.job.exclude)

    def check(self, task: Task) -> None:
        if reason := self._reason_not_to_move(task.name):
            raise MirrorError(reason)

    def _reason_not_to_move(self, name: str) -> str:
        dlq = None if self.context.job.force else dead_letter_queue(self._source.attributes(name))
        risk = f"the mirror's receives can send its messages to {dlq}"
        if dlq is not None and self._is_excluded(dlq):
            return f"{risk}, which is excluded. Mirror that too, or accept it with --force"
        if dlq is not None and self.context.is_inbound and (fault := self._fault_of_target(name, dlq)):
            return f"{risk}, which {fault}"
        return self._audit.reason_not_to_move(name)

    def _fault_of_target(self, name: str, dlq: str) -> str:
        """Return why the source would drop a queue's dead letters, or ""."""
        target = self._source.attributes(dlq)
        if not target:
            return "does not exist. Set its RedrivePolicy again, or accept the risk with --force"
        # ElasticMQ keeps sending them to a deleted queue, even after one of the same name is created. It does not
        # tell when a policy was set.
        if self._source.is_elasticmq and created_s(target) > created_s(self._source.attributes(name)):
            return "is newer than the queue. Set its RedrivePolicy again, and then pass --force"
        return ""

    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        accounts = self._audit.account(tasks)
        # Each request connects anew, and the address may lead elsewhere by now.
        mirrored = [task for task in tasks if (task.run or task.previous) and task.name in self.context.local]
        if mirrored and self._other.attributes(mirrored[0].name):
            self._refuse_own_cluster(mirrored[0].name)
        for task, account in accounts.items():
            if hold := self._holds.get(task):
                account.doubts.append(hold)
        self._add_vanished(accounts)
        return accounts

    def _add_vanished(self, accounts: dict[Task, Account]) -> None:
        """For --once, doubt the queues that have lost messages, unless another has gained them as dead letters."""
        if not (self.context.job.once and self._source.counts_exactly):
            return
        lost = {
            task: counted - task.copied - sum(self._source.counts(task.name))
            for task, counted in self._first_counts.items()
        }
        if sum(lost.values()) <= 0:
            return
        for task, account in accounts.items():
            if (count := lost.get(task, 0)) > 0:
                account.doubts.append(
                    f"{plural(count, 'message')} left the source without being copied. "
                    "If a consumer took them or they expired, run the mirror again"
                )

    def count_delay_s(self) -> float:
        return 0.0 if self._source.counts_exactly else COUNT_DELAY_S

    def preview(self, item: Item) -> Preview:
        attributes = self._source.attributes(item.name)
        preview = Preview()
        if dlq := dead_letter_queue(attributes):
            preview.notes.append(f"the mirror's receives count toward the limit that sends messages to {dlq}")
        for name in ("Policy", "KmsMasterKeyId", "RedriveAllowPolicy"):
            if attributes.get(name):
                preview.notes.append(f"{name} is not copied")
        return preview

    def notes(self, items: list[Item]) -> list[str]:
        notes = [
            "receive counts and retention start again; a queue that the target has keeps its attributes",
            "a FIFO send that is repeated on the other broker is not deduplicated",
            "not copied: SNS topics and subscriptions, and IAM. SQS does not tell the size of a queue",
        ]
        if self.context.is_inbound:
            return [
                *notes,
                f"a message above --max-record-bytes ({self.context.site.max_record_bytes:,}) stops its queue",
            ]
        return [
            *notes,
            "messages get new ids, deduplication ids and times",
            "SQS cannot be told where a dead letter came from, so a redrive there needs a destination",
        ]

    def create(self, tasks: list[Task]) -> None:
        created = []  # for each queue, whether the target lacked it
        for task in tasks:
            with self.guard(task):
                created.append(self._create(task.name, referrers=[]))
                self._check_region(task.name)
        # If the target had every queue already, the source and the target may be the same service.
        active = [task for task in tasks if task.is_active]
        if active and not any(created):
            self._refuse_own_cluster(active[0].name)

    def _create(self, name: str, referrers: list[str]) -> bool:
        """Create a queue in the target, after its dead-letter queue. Return False if it exists already.

        `referrers` is the chain of queues whose dead letters lead to this one, for detecting a cycle.
        """
        if self._target.attributes(name):
            return False
        original = self._source.attributes(name)
        copied = _COPIED_ATTRIBUTES + (_FIFO_ATTRIBUTES if original.get("FifoQueue") == "true" else ())
        attributes = {attribute: original[attribute] for attribute in copied if attribute in original}
        dlq = dead_letter_queue(original)
        is_cycle = dlq in (name, *referrers)
        if dlq is not None and (is_cycle or not self._source.attributes(dlq)):
            self.context.notice(
                f"{name}: its RedrivePolicy is not copied, as {dlq} is missing or leads back to it"
            )
        elif dlq is not None:
            self._create(dlq, [*referrers, name])
            arn = self._target.attributes(dlq)["QueueArn"]
            attributes["RedrivePolicy"] = json.dumps(
                json.loads(original["RedrivePolicy"]) | {"deadLetterTargetArn": arn}
            )
        self._target.client.create_queue(QueueName=name, Attributes=attributes, tags=self._source.tags(name))
        return True

    def _check_region(self, name: str) -> None:
        """Refuse to use Plait's gateway with a region other than its --sqs-region.

        Plait stores the queues of another region under prefixed names. The URL of such a queue gives it away,
        because it has REGION.ACCOUNT in place of the account.
        """
        if f"/{self._gateway.region}." in urlsplit(self._gateway.url(name)).path:
            raise MirrorError("only Plait's --sqs-region can be mirrored; name it in --gateway, with ?region=")

    def _refuse_own_cluster(self, name: str) -> None:
        """Fail if the other broker is this Plait cluster.

        SQS has no ID of a service, so this checks whether a tag set in Plait appears at the other end.
        """
        url = self._gateway.url(name)
        self._gateway.client.tag_queue(QueueUrl=url, Tags={_PROBE_TAG: self.context.run})
        try:
            self.context.refuse_itself(self._other.tags(name).get(_PROBE_TAG) == self.context.run)
        finally:
            self._gateway.client.untag_queue(QueueUrl=url, TagKeys=[_PROBE_TAG])

    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        for task in claimed:
            with self.guard(task):
                self._holds[task] = self._reason_not_to_move(task.name)
                self._first_counts[task] = task.copied + sum(self._source.counts(task.name))
            self._movers[task] = [Mover(self.context, task, self._source, self._target) for _ in range(MOVERS_MAX)]

    def stop(self, task: Task) -> None:
        for mover in self._movers.pop(task, ()):
            if mover in self._moving:
                self._collect(mover)

    def copy(self) -> None:
        for task, movers in self._movers.items():
            for number, mover in enumerate(movers):
                # `held` has the messages that the mover has received, but the target has not yet taken.
                # Mover 0 is always needed, and each later one only with enough backlog.
                has_backlog = (task.lag or 0) >= number * BACKLOG_PER_MOVER
                is_needed = task.is_active and not self._holds.get(task) and (mover.held or has_backlog)
                if is_needed and mover not in self._moving and time.monotonic() >= mover.due_s:
                    self._moving[mover] = self._pool.submit(mover.move)
        if not self._moving:  # `wait` returns at once if it gets no futures
            time.sleep(POLL_S)
        wait(self._moving.values(), POLL_S, FIRST_COMPLETED)
        for mover in [mover for mover, moved in self._moving.items() if moved.done()]:
            self._collect(mover)

    def _collect(self, mover: Mover) -> None:
        with self.guard(mover.task):
            count = self._moving.pop(mover).result()
            mover.task.copied += count
            if count or mover.held:
                self._drained.discard(mover.task)
            else:
                self._drained.add(mover.task)
            if not count:
                # A poll of an empty queue takes a connection for one second. With this pause, the polls of all
                # queues (`_movers` has an entry for each) take at most half of the connections.
                pause_s = 2 * len(self._movers) / CONNECTIONS_MAX
                mover.due_s = time.monotonic() + pause_s

    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        levels = {}
        for task in tasks:
            with self.guard(task):
                levels[task] = self._level(task, self._source.counts(task.name))
        return levels

    def _level(self, task: Task, counts: Counts) -> Level:
        visible = counts.visible
        hold = self._holds.get(task, "")
        if not self._source.counts_exactly and not hold:  # only a receive can tell whether any message is visible
            visible = 0 if task in self._drained else max(1, visible)
        running = sum(1 for mover in self._movers[task] if mover in self._moving)
        # A running mover may have deleted a batch at the source that `task.copied` does not include yet.
        uncounted = running * RECEIVE_MESSAGES if visible else 0
        hidden = counts.in_flight + counts.delayed
        cause = hold or task.target_refusal
        waits_for_hidden = bool(hidden) and not visible and not cause
        # An SQS queue counts as one partition. Its end estimates how many messages have become visible.
        return Level(
            lag=visible + hidden,
            ends=(task.copied + uncounted + visible,),
            positions=(task.copied,),
            objection=self._wrong_count(task),
            lag_cause="they are delayed or in flight" if waits_for_hidden else cause,
            ends_by_itself=waits_for_hidden or (bool(counts.delayed) and not cause),
        )

    def _wrong_count(self, task: Task) -> str:
        """For --once, which expects an unchanging source, describe a count that the moved messages disprove."""
        counted = self._first_counts[task]
        if not self.context.job.once or self._source.counts_exactly or task.copied <= counted:
            return ""
        return f"the source counted {plural(counted, 'message')} and gave more, so it is in use or its counts lag"

    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Check again that each copy will keep its messages. SQS has no consumer positions to copy."""
        if time.monotonic() < self._rules_due_s and not is_last:
            return
        for task in tasks:
            with self.guard(task):
                self._holds[task] = self._reason_not_to_move(task.name)
                check_moved_safely(task, self._holds[task], task.copied)
        self._rules_due_s = time.monotonic() + RULES_INTERVAL_S
