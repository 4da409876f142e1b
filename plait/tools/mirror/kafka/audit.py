"""Accounts for Kafka's topics, and describes them for the dry run. It changes nothing."""

from __future__ import annotations

import time
from collections import deque
from contextlib import closing

from plait.tools.mirror import keeping
from plait.tools.mirror.account import Account, Fate, Share, Unit
from plait.tools.mirror.context import Context
from plait.tools.mirror.group_notes import undeleted_doubt
from plait.tools.mirror.kafka import configs
from plait.tools.mirror.kafka.broker import KafkaBroker
from plait.tools.mirror.kafka.broker_configs import compaction_doubts
from plait.tools.mirror.kafka.config_copier import ConfigCopier
from plait.tools.mirror.kafka.configs import Configs
from plait.tools.mirror.kafka.group_account import GroupAccount
from plait.tools.mirror.kafka.groups import Groups
from plait.tools.mirror.kafka.hidden_records import HiddenRecords
from plait.tools.mirror.kafka.log import KafkaLog
from plait.tools.mirror.link import Item, MirrorError, Task
from plait.tools.mirror.logs.audit import LogAudit
from plait.tools.mirror.logs.comparison import read_range
from plait.tools.mirror.logs.coverage import Coverage, Need, account_of
from plait.tools.mirror.logs.interface import Partition
from plait.tools.mirror.records import Record

DELETIONS = Unit("deletion", "deletions")
RECORD_OVERHEAD_BYTES = 12
HEADER_OVERHEAD_BYTES = 3
OPEN_TRANSACTION = (
    "an open transaction at the source holds up all later records; let its producer end it, or abort it"
)


class KafkaAudit:
    def __init__(
        self, context: Context, source: KafkaBroker, target: KafkaBroker, reader: KafkaLog, logs: LogAudit
    ) -> None:
        """`reader` reads the source."""
        self.configs = ConfigCopier(context, target)
        self._context = context
        self._source = source
        self._target = target
        self._reader = reader
        self._logs = logs

    def account(self, tasks: list[Task], groups: Groups) -> dict[Task, Account]:
        names = {task.name for task in tasks}
        hidden = HiddenRecords(self._source, names if self._context.is_inbound else ())
        coverages = self._logs.cover(tasks)
        group_account = GroupAccount(
            self._context, self._source, self._target, self._reader, tasks, groups.refusals
        )
        at_source = configs.describe(self._source, names)
        in_target = {} if self._context.is_inbound else configs.describe(self._target, names)
        self._context.refresh()
        hiding_doubts = self._hiding_doubts()
        has_compacted = any(map(configs.is_compacted, at_source.values()))
        cleaner_doubts = compaction_doubts(self._source) if has_compacted and self._context.is_inbound else []
        accounts = {}
        for task, of_task in coverages.items():
            source_configs = at_source.get(task.name, {})
            unread_doubts = []
            try:
                self._anticipate_expiry(of_task, in_target.get(task.name, {}), group_account)
                if not task.was_finished:
                    target_configs = source_configs if self._context.is_inbound else in_target.get(task.name, {})
                    self._check_compaction(of_task, target_configs, group_account)
            except MirrorError as error:
                unread_doubts.append(f"cannot tell whether the copy keeps its unread records: {error.message}")
            needs = {
                partition: self._need(partition, coverage, group_account, source_configs)
                for partition, coverage in of_task.items()
                if coverage.cut and not (task.was_finished and task.was_proved)
            }
            account = account_of(task, of_task, needs, self._lag_causes(of_task))
            group_account.add_to(account, task, of_task)
            account.doubts += hiding_doubts + unread_doubts
            hidden.add_to(account, of_task, source_configs)
            if not task.was_finished:
                account.doubts += self._config_doubts(source_configs)
                if configs.is_compacted(source_configs):
                    account.doubts += cleaner_doubts
                account.doubts += self._retention_doubts(task, source_configs)
                self._add_trims(account, of_task)
                self._add_removed_records(account, task, of_task, source_configs)
            for group, commits in groups.undeleted.items():
                if any(partition.name == task.name for partition in commits):
                    account.doubts.append(undeleted_doubt(group))
            accounts[task] = account
        return accounts

    def _retention_doubts(self, task: Task, source: Configs) -> list[str]:
        if not (self._context.is_inbound and task.run) or "delete" not in configs.text(source, "cleanup.policy"):
            return []
        limits = configs.number(source, "retention.ms"), configs.number(source, "retention.bytes")
        return keeping.retention_doubts(self._context.local.get(task.name), *limits)

    def _add_removed_records(
        self, account: Account, task: Task, coverages: dict[Partition, Coverage], source: Configs
    ) -> None:
        """Add what XDEL or an earlier compaction has removed in Plait, which offsets and configs do not show."""
        statuses = [each.in_plait for each in coverages.values() if each.in_plait is not None]
        if any(status.has_removed_records for status in statuses) and not configs.is_compacted(source):
            account.doubts += [
                f"Plait has removed records, so the brokers differ in {difference}"
                for difference in self._logs.compare(task, is_compacted=False)
            ]

    def _need(self, partition: Partition, coverage: Coverage, groups: GroupAccount, source: Configs) -> Need:
        """Return the first record that is needed. Transactions and compaction leave offsets without one."""
        need = groups.need(partition, coverage) or self._unexpired(partition, source)
        offsets = range(max(need.offset, coverage.cut.start), coverage.cut.stop)
        first = self._logs.comparison.first_in_source(partition, offsets)
        return Need(offsets.stop if first is None else first, need.reader)

    def _anticipate_expiry(
        self, coverages: dict[Partition, Coverage], target: Configs, groups: GroupAccount
    ) -> None:
        """Count the copies that Kafka may delete at its next check, by their timestamps or their size there."""
        if "delete" not in configs.text(target, "cleanup.policy"):
            return
        expires = configs.number(target, "retention.ms") is not None and not configs.has_append_time(target)
        limit_bytes = configs.number(target, "retention.bytes")
        for partition, coverage in coverages.items():
            need = groups.need(partition, coverage)
            if need is None or need.offset >= coverage.copied_end:
                continue
            if expires:
                coverage.kept_from = max(coverage.kept_from, self._unexpired(partition, target).offset)
            if limit_bytes is not None:
                needed = range(max(need.offset, coverage.source.start), coverage.copied_end)
                coverage.kept_from = max(coverage.kept_from, self._first_fitting(partition, needed, limit_bytes))

    def _check_compaction(
        self, coverages: dict[Partition, Coverage], target: Configs, groups: GroupAccount
    ) -> None:
        """Doubt a copy whose compaction costs a group more than the old values that its lag leaves unprotected."""
        if not configs.is_compacted(target):
            return
        for partition, coverage in coverages.items():
            need = groups.need(partition, coverage)
            if need is None:
                continue
            unread = range(max(need.offset, coverage.source.start, coverage.kept_from), coverage.copied_end)
            if unread and (loss := self._loss_to_compaction(partition, coverage, unread, target)):
                coverage.doubts.append(f"{need.reader} has not read {loss}; let the group catch up at the source")

    def _loss_to_compaction(self, partition: Partition, coverage: Coverage, unread: range, target: Configs) -> str:
        comparison = self._logs.comparison
        lag_ms = None if self._context.is_inbound else configs.number(target, "min.compaction.lag.ms")
        if lag_ms and not configs.has_append_time(target):
            protected_from = self._reader.first_offset_after(partition, time.time_ns() // 1_000_000 - lag_ms)
            if (first := comparison.first_in_source(partition, range(unread.start, protected_from))) is not None:
                return (
                    f"offset {first}, whose timestamp is older than min.compaction.lag.ms, so Kafka may compact it"
                )
        # Today's configs do not tell what earlier ones have removed, so this reads the records.
        first = comparison.first_missing(partition, unread, coverage.translate, only_latest=not lag_ms)
        return "" if first is None else f"offset {first}, which the copy has lost to compaction"

    def _first_fitting(self, partition: Partition, offsets: range, limit_bytes: int) -> int:
        """Return the offset from which the records fit a size, or 0 if all do.

        The copy may compress worse than the producer's batches, so this counts on no compression.
        """
        first_fitting = 0
        fitting: deque[tuple[int, int]] = deque()
        total_bytes = 0
        with closing(read_range(self._reader, partition, offsets)) as records:
            for record in records:
                size_bytes = _size_bytes(record)
                fitting.append((record.offset, size_bytes))
                total_bytes += size_bytes
                while total_bytes > limit_bytes:
                    offset, size_bytes = fitting.popleft()
                    total_bytes -= size_bytes
                    first_fitting = offset + 1
        return first_fitting

    def _hiding_doubts(self) -> list[str]:
        """Kafka lists only the topics that a user may describe, so try a made-up name for each pattern."""
        context = self._context
        patterns = context.job.only or ["*"]
        made_up = {pattern.replace("*", context.run) for pattern in patterns if "*" in pattern}
        if context.is_inbound and not self._source.may_describe(made_up):
            return ["the source may hide topics from this user; grant it Describe, or name each topic with --only"]
        return []

    def _unexpired(self, partition: Partition, source: Configs) -> Need:
        """Return the first offset within the source's retention time. Kafka deletes only whole segments."""
        retention_ms = configs.number(source, "retention.ms")
        if retention_ms is None:
            return Need(0)
        return Need(self._reader.first_offset_after(partition, time.time_ns() // 1_000_000 - retention_ms))

    def _lag_causes(self, coverages: dict[Partition, Coverage]) -> dict[Partition, str]:
        lagging = [partition for partition, each in coverages.items() if each.copied_end < each.source.end]
        stable_ends = self._reader.stable_ends(lagging)
        return {
            partition: OPEN_TRANSACTION
            for partition, end in stable_ends.items()
            if end < coverages[partition].source.end
        }

    def _config_doubts(self, source: Configs) -> list[str]:
        if not source:
            return ["its configs cannot be read, so the copy may keep less; set them by hand"]
        refused = self.configs.refused(source)
        return [
            f"the target refuses its config {name}={value}"
            for name, value in refused.items()
            if configs.decides_what_is_kept(name)
        ]

    def _add_trims(self, account: Account, coverages: dict[Partition, Coverage]) -> None:
        """On the way back, add Plait's deletions that Kafka has yet to repeat."""
        for partition, coverage in coverages.items():
            if coverage.has_forgotten(coverage.source.start) and not self._logs.begins_alike(partition, coverage):
                cause = (
                    f"Plait has deleted the first records of partition {partition.number}, too many gaps ago to "
                    "tell their offsets in Kafka; delete them there, and finish with --force"
                )
                account.add(DELETIONS, 1, Share(Fate.WAITING, 1, cause))
            deleted_end = coverage.translate(coverage.source.start)
            if coverage.plan is not None and coverage.target_start < deleted_end:
                cause = (
                    f"Plait has deleted the offsets below {deleted_end} of partition {partition.number}, "
                    "and Kafka has not; if the mirror does not, delete them there, "
                    "which needs `delete` in its cleanup.policy"
                )
                account.add(DELETIONS, 1, Share(Fate.WAITING, 1, cause))

    def notes(self, item: Item) -> list[str]:
        """Return what the mirror would alter of a topic, and what could stop it."""
        source = configs.describe_one(self._source, item.name)
        notes = [
            f"the config {name}={value} is not copied" for name, value in self.configs.refused(source).items()
        ]
        if configs.has_append_time(source):
            change = "keep their times, as CreateTime" if self._context.is_inbound else "get new times"
            notes.append(f"it has LogAppendTime: copied records {change}")
        if configs.number(source, "retention.bytes") is not None:
            notes.append("retention.bytes applies to the copy's own size, which compression can change")
        if self._context.is_inbound:
            limit_bytes = self._context.site.max_batch_bytes
            if (configs.number(source, "max.message.bytes") or 0) > limit_bytes:
                notes.append(f"a record above Plait's --max-record-bytes ({limit_bytes:,}) would stop the copy")
            return notes
        target = configs.describe_one(self._target, item.name)
        return notes + self._kafka_refusals(item, source, target)

    def _kafka_refusals(self, item: Item, source: Configs, target: Configs) -> list[str]:
        """Warn of the records in Plait that Kafka's topic may refuse."""
        notes = []
        limit_bytes = configs.number(target, "max.message.bytes")
        if limit_bytes is not None and "max.message.bytes" not in configs.own_values(source):
            notes.append(f"a record above Kafka's max.message.bytes ({limit_bytes:,}) would stop the copy")
        if self.configs.shortened(source, target):
            notes.append("Kafka keeps its longer retention, so that it deletes none of its records")
        now_ms = time.time_ns() // 1_000_000
        partitions = [Partition(item.name, number) for number in range(item.partitions)]
        after_ms, advice = _limit_in_kafka(source, target, "message.timestamp.after.max.ms")
        if after_ms is not None and self._reader.latest_timestamp_ms(partitions) > now_ms + after_ms:
            notes.append(f"it has a record in the future, which stops the copy unless Kafka has it; {advice}")
        before_ms, advice = _limit_in_kafka(source, target, "message.timestamp.before.max.ms")
        if before_ms is not None and before_ms < now_ms:
            notes.append(f"a record older than {before_ms:,} ms would stop the copy; {advice}")
        return notes


def _limit_in_kafka(source: Configs, target: Configs, name: str) -> tuple[int | None, str]:
    """On the way back, return the value that a config will have in Kafka, and where to raise it."""
    if name in configs.own_values(source) or not target:
        return configs.number(source, name), f"raise {name} in Plait, from where the mirror copies it"
    return configs.number(target, name), f"raise {name} in Kafka"


def _size_bytes(record: Record) -> int:
    assert not isinstance(record.headers, bytes), "Kafka's client has unpacked them"
    headers_bytes = sum(HEADER_OVERHEAD_BYTES + len(name) + len(value or b"") for name, value in record.headers)
    return RECORD_OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"") + headers_bytes
