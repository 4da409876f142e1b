"""Accounts for SQS queues, and checks that their copies will keep the messages. It changes nothing."""

from __future__ import annotations

from botocore.exceptions import ClientError
from msgspec.structs import replace

from plait.tools.mirror import keeping
from plait.tools.mirror.account import MESSAGES, Account, Fate, Share
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.tools.mirror.queue_accounts import DELAYED, HELD_BY_CLIENTS, account_of_plaits_queue, add_feeder
from plait.tools.mirror.sqs.service import SqsService, counts_of, dead_letter_queue, rules_of
from plait.wire.mirror.queue_rules import QueueRules

RETENTION_MS_DEFAULT = 4 * 86_400_000
"""ElasticMQ tells no retention, and keeps messages forever. It stands for SQS, whose default this is."""


class SqsAudit:
    def __init__(self, context: Context, source: SqsService, target: SqsService) -> None:
        self._context = context
        self._source = source
        self._target = target

    def reason_not_to_move(self, name: str) -> str:
        """Return why the copy of a queue, or of one that its dead letters can reach, would keep less, or ""."""
        seen = set()
        following: str | None = name
        while following is not None and following not in seen:
            seen.add(following)
            if reason := self._own_reason(following):
                subject = "" if following == name else keeping.reached_subject(following)
                return subject + reason
            following = dead_letter_queue(self._source.attributes(following))
        return ""

    def _own_reason(self, name: str) -> str:
        """A new copy is like its source."""
        source = self._rules(self._source, name, is_plait=not self._context.is_inbound)
        target = self._rules(self._target, name, is_plait=self._context.is_inbound)
        if source is not None and source.has_single_active_consumer:
            return "it has a single active consumer, so SQS cannot read it; turn off single_active_consumer"
        if source is None or target is None:
            return ""
        if target.has_single_active_consumer:
            return "its copy has a single active consumer, so SQS clients cannot read it; use another namespace"
        if source.ttl_ms is None and self._context.is_inbound:
            source = replace(source, ttl_ms=RETENTION_MS_DEFAULT)
        dlq = source.dead_letter_key
        if dlq is not None and target.dead_letter_key is None and not self._has_copyable_route(name, dlq):
            source = replace(source, dead_letter_exchange=None, dead_letter_key=None)
        found = keeping.differences(source, target)
        return keeping.refusal(found) if found else ""

    def _has_copyable_route(self, name: str, dlq: str) -> bool:
        """Return whether a dead-letter queue exists, and its own dead letters do not lead back to the queue."""
        seen = {name}
        following: str | None = dlq
        while following is not None and following not in seen:
            seen.add(following)
            attributes = self._source.attributes(following)
            if not attributes:
                return following != dlq
            following = dead_letter_queue(attributes)
        return following != name

    def _rules(self, service: SqsService, name: str, is_plait: bool) -> QueueRules | None:
        if is_plait:  # its gateway does not show every setting
            local = self._context.local.get(name)
            return None if local is None else local.rules
        attributes = service.attributes(name)
        return rules_of(attributes) if attributes else None

    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        # Every queue is read, because any of them may send dead letters to these.
        described = {name: self._source.attributes(name) for name in self._source.names()}
        accounts = {task.name: self._own_account(task, described.get(task.name, {})) for task in tasks}
        for feeder in sorted(described.keys() - accounts.keys()):
            for name in _chain(feeder, described) & accounts.keys():
                add_feeder(accounts[name], feeder, sum(counts_of(described[feeder])))
        self._add_redrives(accounts, described)
        return {task: accounts[task.name] for task in tasks}

    def _add_redrives(self, accounts: dict[str, Account], described: dict[str, dict[str, str]]) -> None:
        """Add the messages that the source itself is moving from a dead-letter queue that is left out."""
        sources: dict[str, list[str]] = {}
        for name, attributes in described.items():
            if (dlq := dead_letter_queue(attributes)) and dlq not in accounts:
                sources.setdefault(dlq, []).append(name)
        for dlq, names in sources.items():
            messages = sum(counts_of(described.get(dlq, {})))
            try:
                destinations = self._source.redrive_destinations(described[dlq]["QueueArn"]) if messages else []
            except ClientError:  # it may not be read, so assume the usual redrive
                destinations = [""]
            firsts = names if "" in destinations else destinations
            reached = {name for first in firsts for name in _chain(first, described)}
            for name in sorted(reached & accounts.keys()):
                add_feeder(accounts[name], dlq, messages)

    def _own_account(self, task: Task, attributes: dict[str, str]) -> Account:
        if self._context.is_inbound:
            counts = counts_of(attributes)
            account = Account()
            account.add(
                MESSAGES,
                sum(counts),
                Share(Fate.WAITING, counts.visible),
                Share(Fate.WAITING, counts.in_flight, HELD_BY_CLIENTS),
                Share(Fate.WAITING, counts.delayed, DELAYED),
            )
            if attributes and "ApproximateNumberOfMessages" not in attributes:
                account.doubts.append("the source does not count its messages")
        else:
            account = account_of_plaits_queue(self._context, task.name)
        if task.previous is not None and not self._target.attributes(task.name):
            account.doubts.append("the target lacks it")
        return account


def _chain(name: str, described: dict[str, dict[str, str]]) -> set[str]:
    """Return a queue, and all that its messages can reach by being dead-lettered."""
    reached = set()
    following: str | None = name
    while following is not None and following not in reached:
        reached.add(following)
        following = dead_letter_queue(described.get(following, {}))
    return reached
