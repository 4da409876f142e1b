"""The reasons why a queue, topic or subscription is stuck, in the words that `describe` and the console show.

Partitions report short *codes*, such as "disk_full". A space and a cause may follow a code. `explain` merges them,
drops those that others make irrelevant, and looks up their texts in `_REASONS`, which has the most serious first.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cluster.admission.limit_log import RECENT_MS
from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.broker.results import Stuck
from node.partition.delivery_report import (
    OF_SUBSCRIPTION,
    POLLED_MS,
    PROGRESS,
    REDELIVERIES,
    STALLED_MS,
    UNACKNOWLEDGED_MS,
)
from node.partition.describe import PartitionStats

NO_MAJORITY = "no_majority"
"""A code that accompanies "no_quorum" if the cluster as a whole has no majority."""
DEAD_LETTERS = "dead_letters"
RETRY_DELAY = "retry_delay"
MAY_DELAY = "may_delay"
"""These three codes are *purposes*, which say why a queue may need no consumer.

MAY_DELAY is a queue with a TTL and a dead-letter target: either a delay queue or an ordinary work queue.
"""
UNREAD = "unread"
"""A code that accompanies "no_consumers" for a consumer group or stream subscription."""
_UNREAD = Stuck(
    "no_consumers",
    f"No consumers: records wait, but there are no members, "
    f"and no offset was committed for {POLLED_MS // 1000} s.",
    "Start a consumer. If none is needed any more, delete the subscription or group.",
)
_RECOVER = "Start the nodes that `plait cluster status` shows as missing. If they are lost, use `plait recover`."
_UNLESS_DELAY = (
    "Start a consumer, unless the queue only delays messages: they are dead-lettered when their TTL ends."
)
_DELAY_QUEUE = Stuck(
    "delayed",
    "Delay queue: messages wait here until their TTL ends, and then go to the dead-letter target.",
    "Wait until they expire. If this is a work queue, start a consumer.",
    "info",
)
_RESUME = "Resume the subscription to deliver them."
_STALLED = f"{STALLED_MS // 1000} s"
_STALLS = frozenset({"prefetch_full", "blocked_group", "unacknowledged", "redelivering", "open_transaction"})
"""The reasons that do not apply while any partition makes progress."""
_LIMITS = {"limit_reached": ":", "backpressure": ":", "quota": ";"}
"""The codes that can occur once for each limit.

Their cause begins with the limit's name. This maps each code to the character that ends the name.
"""
_REASONS = (
    Stuck(
        "no_quorum",
        "No quorum: a majority of a partition's replicas is unreachable.",
        "Start the nodes that `plait cluster status` shows as missing. The cluster still has a majority. "
        "If they are lost, recreate the queue or topic, which discards all its messages, and replace the nodes.",
    ),
    Stuck(
        "no_leader",
        "No leader: a partition is electing one, or its storage is damaged.",
        "If this lasts more than a few seconds, check `plait cluster status` and the nodes' logs.",
    ),
    Stuck(
        "disk_full",
        "Disk full: publishes are refused because too few replicas have free space.",
        "Add disk space, or free some by consuming, purging or shortening retention.",
    ),
    Stuck(
        "archive_unreadable",
        "Archive unreadable: the next records are only in the archive, and cannot be downloaded.",
        "Repair the store, or put the object back. Deliveries then continue.",
    ),
    Stuck(
        "limit_reached",
        f"Limit reached: it holds up work now, or refused a request in the last {RECENT_MS // 1000} s.",
        "Reduce what it counts, or spread the load over more partitions. See the limits page of the manual.",
    ),
    Stuck(
        "quota",
        f"Quota reached: it slowed or refused a client in the last {RECENT_MS // 1000} s, or would now.",
        "See `plait quota list`. An administrator can raise it with `plait quota set`.",
    ),
    Stuck(
        "paused", "Paused: messages are accepted but not delivered.", "Resume the queue to deliver them.", "info"
    ),
    Stuck(
        "restoring",
        "Restoring: publishes are refused until its messages are loaded.",
        "Wait for `plait restore`, or run it again if it has ended. A standby needs `plait restore --promote`.",
        "info",
    ),
    Stuck(
        "expiry_paused",
        "Expiry paused: since its restore, TTLs, age limits and compaction remove nothing.",
        "Check the messages, then use the console's Archive page or `plait restore --resume-expiry --only NAME`.",
        "info",
    ),
    Stuck(
        "no_consumers",
        f"No consumers: messages wait, but no consumer is attached or has polled for {POLLED_MS // 1000} s.",
        "Start a consumer.",
    ),
    Stuck(
        "no_members",
        f"No members: records wait, but they or the last commit are less than {POLLED_MS // 1000} s old.",
        "A reader outside a group may be at work. Otherwise start a consumer.",
        "info",
    ),
    Stuck(
        DEAD_LETTERS,
        "Dead letters: this dead-letter queue holds messages that failed or expired elsewhere.",
        "See why with `plait queue peek`. Fix the cause, then send them back with `plait queue redrive`, "
        "or discard them with `plait queue purge`. If they come from a delay queue, start a consumer instead.",
        "info",
    ),
    Stuck(
        RETRY_DELAY,
        "Retry delay: dead letters wait here until their TTL ends, and then move on to another queue.",
        "Wait until they expire.",
        "info",
    ),
    Stuck(
        "idle_consumers",
        f"Idle consumers: entries wait, but none of the group's consumers has read for {POLLED_MS // 1000} s.",
        "Check that they are running. A consumer stays in a Redis group after it disconnects.",
    ),
    Stuck(
        "prefetch_full",
        f"Prefetch full: the consumers can take no more messages and have acknowledged none for {_STALLED}.",
        "Check that the consumers that hold messages are running and acknowledge them.",
    ),
    Stuck(
        "blocked_group",
        "Blocked message group: messages wait behind an unacknowledged or delayed message of their group.",
        "Acknowledge or reject the group's first message, or wait for its lease or delay to end.",
    ),
    Stuck(
        "unacknowledged",
        f"Unacknowledged: consumers have held messages for over {UNACKNOWLEDGED_MS // 60_000} min.",
        "Check that the consumers that hold them are running and acknowledge them.",
    ),
    Stuck(
        "uncommitted",
        f"Uncommitted: records wait, but the group's members have committed no offset for "
        f"{UNACKNOWLEDGED_MS // 60_000} min.",
        "Check that the members process records and commit. `plait group describe` shows their partitions.",
    ),
    Stuck(
        "redelivering",
        f"Redelivering: the oldest message was delivered {REDELIVERIES} times or more, "
        f"and none was acknowledged for {_STALLED}.",
        "Fix the consumer, or set max_deliveries and a dead-letter queue.",
    ),
    Stuck(
        "open_transaction",
        "Open transaction: the oldest message is locked until a transaction commits or aborts.",
        "Find it with `plait transaction list`. Wait for its timeout, or run `plait transaction abort`.",
    ),
    Stuck(
        "rate_limited",
        "Rate limited: deliveries have reached their limit.",
        "Raise the setting max_deliver_records_per_s or max_deliver_records_per_key_per_s.",
        "info",
    ),
    Stuck(
        "backpressure",
        f"Backpressure: a publish was refused in the last {RECENT_MS // 1000} s.",
        "Consume faster, publish more slowly, or raise the limit.",
        "info",
    ),
    Stuck(
        "delayed",
        "Delayed: the remaining messages wait for their delivery time or a retry delay.",
        "Wait until they are due.",
        "info",
    ),
    Stuck(
        "dead_letters_blocked",
        "Dead letters blocked: they cannot move to the dead-letter queue.",
        "Check that the dead-letter queue exists and accepts messages.",
    ),
)


def explain(codes: Iterable[str], consumers: int = 0) -> list[Stuck]:
    """Turn the codes of several partitions into reasons. `consumers` is nonzero if any partition has one."""
    causes: dict[str, dict[str, str]] = {}  # code -> the limit's name, or "" if it has none -> cause
    for text in codes:
        code, _, cause = text.partition(" ")
        limit = ""
        if code in _LIMITS:
            limit, _, _ = cause.partition(_LIMITS[code])
        causes.setdefault(code, {})[limit] = cause
    if not causes:
        return []

    relevant = _relevant_codes(causes, consumers)
    reasons = []
    for reason in _REASONS:
        if reason.code in relevant:
            for cause in causes[reason.code].values():
                reasons.append(replace(reason, message=f"{reason.message} Cause: {cause}") if cause else reason)
    if UNREAD in relevant:
        reasons = _in_place_of_no_consumers(reasons, _UNREAD)
    if OF_SUBSCRIPTION in relevant:  # it is a subscription that is paused, and not a queue
        reasons = _with_advice(reasons, "paused", _RESUME)
    if NO_MAJORITY in relevant:
        reasons = _with_advice(reasons, "no_quorum", _RECOVER)
    return reasons


def _relevant_codes(codes: Iterable[str], consumers: int) -> set[str]:
    """Drop the codes that another partition disproves, or that only follow from another code."""
    relevant = set(codes)
    if consumers:  # a pull consumer need not visit every partition
        relevant.discard("no_consumers")
    if PROGRESS in relevant:  # some partition is making progress
        relevant -= _STALLS
    if "paused" in relevant:
        relevant -= {"prefetch_full", "rate_limited", "redelivering"}
    if "prefetch_full" in relevant or "blocked_group" in relevant:
        relevant.discard("unacknowledged")
    return relevant


def _with_advice(reasons: list[Stuck], code: str, advice: str) -> list[Stuck]:
    return [replace(reason, advice=advice) if reason.code == code else reason for reason in reasons]


def _in_place_of_no_consumers(reasons: list[Stuck], replacement: Stuck) -> list[Stuck]:
    return [replacement if reason.code == "no_consumers" else reason for reason in reasons]


def with_purpose(reasons: list[Stuck], purpose: str, acked: int | None) -> list[Stuck]:
    """Replace "no_consumers" in a queue that needs none.

    `purpose` is DEAD_LETTERS, RETRY_DELAY, MAY_DELAY or "". `acked` counts the queue's acks, if that is known.
    """
    if not purpose:
        return reasons
    if purpose == MAY_DELAY and acked:  # it has had consumers, so it is probably a work queue that has lost them
        return _with_advice(reasons, "no_consumers", _UNLESS_DELAY)
    reason = _DELAY_QUEUE if purpose == MAY_DELAY else explain([purpose])[0]
    return _in_place_of_no_consumers(reasons, reason)


def is_paused(topic: Topic) -> bool:
    return isinstance(topic.settings, QueueSettings) and topic.settings.paused


def restore_codes(topic: Topic) -> list[str]:
    if topic.restore is None:
        return []
    return ["restoring"] if topic.is_loading else ["expiry_paused"]


def explain_stats(
    topic: Topic, partitions: Sequence[PartitionStats], shared: str | None, more_codes: Sequence[str] = ()
) -> list[Stuck]:
    """Return the reasons that the leaders' statistics show for the subscription `shared`, or for the topic."""
    codes = ["paused"] if is_paused(topic) else []
    codes += more_codes
    codes += restore_codes(topic)
    for stats in partitions:
        if stats.partition["failure"]:
            codes.append("no_quorum" if stats.is_unavailable else "no_leader")
        if stats.partition.get("disk_full"):
            codes.append("disk_full")
        codes += stats.partition.get("limits", ())
        if shared is not None:
            codes += stats.stuck.get(shared, ())
    # `attended` names the shared subscriptions that have a consumer in the partition, or were polled recently.
    with_consumers = [stats for stats in partitions if shared in stats.attended]
    return explain(codes, consumers=len(with_consumers))
