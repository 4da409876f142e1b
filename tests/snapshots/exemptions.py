"""What may differ in memory between replicas that applied the same log. Everything else must be equal.

Add an attribute here only if no command's result, no snapshot and no read depends on the difference.
"""

from __future__ import annotations

from node.delivery.record_state import FREE
from node.state.dedup import _row
from node.structures.deadline_index import OFFSET_BITS, OFFSET_MASK
from tests.snapshots.plain import Exemptions

_CACHE = "a cache, which is filled on first use"

LOCAL = {
    # Partitions
    "PartitionState.may_be_fair": "a hint for the present leader; a new one checks every subscription",
    "PartitionState.subscriptions_changed": "a hint for the present leader; a new one checks every subscription",
    "ProducerTable.last_base_offset": "tells the leader which of its own proposals are applied",
    "QueueUsage.last_detached": "read by the leader right after it has applied a detach",
    "DiscardCounts.unreported": "this node's metrics and log lines",
    "SharedSubscription.history": "message tracing, which reports from when it is complete",
    "SharedSubscription.has_requeued": "lets the leader evict before it leases, instead of in its next turn",
    "SharedSubscription.garbage": "memory that waits to be freed; until then, a large purge takes more steps",
    "JobTracker.on_ended": "the leader's callback for the requests that wait",
    "InflightWindow._free_from": "where a search may start",
    "BodySizes.largest_bytes": "an upper bound, with which the leader sizes its eviction steps",
    "ImportProgress.decoder": "decodes ahead what the last command of an import would decode",
    "PendingEntries._by_time": _CACHE,
    "PendingEntries._shifts": "applied to the entries that are compared",
    "DedupTable._shifts": "applied to the entries that are compared",
    "MessageGroups._done": "left out of the offsets that are compared",
    # The catalogue
    "Catalogue.prepared_topics": "computes ahead what the next command would compute",
    "Nodes._hosts": _CACHE,
    "Policies._choosers": _CACHE,
    "Bindings._matchers": "a cache; the routes are compared",
    "Topics._recent_declarations": "lets equal declarations share memory",
    "Topics._next_declaration": "lets equal declarations share memory",
    "_Declaration.number": "lets equal declarations share memory",
    "Users.sorts_tags": "set before each command, and read only by it",
    "Accounts.next_epoch": "set before each command, and read only by it",
    # Coordinators
    "OffsetStore.limits": "set before each command, and read only by it",
    "GroupMembership.limits": "set before each command, and read only by it",
    "ClassicGroups.limits": "set before each command, and read only by it",
    "TransactionTable.limits": "set before each command, and read only by it",
    "TableViews._views": "the snapshots in progress",
    # Redis strings
    "StringState.due_ms": "a lower bound, which only sets the leader's timer",
    "StringState.is_rewinding": "whether `due_ms` is outdated",
    "StringState.freed_bytes": "decides when this node frees disk space",
}

_SORTED = "sorted wherever the order matters"
_LOOKED_UP = "only looked up by key"
_INDEPENDENT = "the items are handled independently of each other"

UNORDERED = {
    # Partitions
    "PartitionState.shared": _SORTED,
    "PartitionState.topic_subscriptions": _INDEPENDENT,
    "Transactions._shared": _INDEPENDENT,
    "Transactions.open": _SORTED,
    "OpenTransaction.acked": _SORTED,
    "_Sender.results": _SORTED,
    "QueueUsage.consumers": _INDEPENDENT,
    "DiscardCounts._totals": _SORTED,
    "DiscardCounts.node_totals": _SORTED,
    "Redrive.outboxes": _SORTED,
    "Redrive.stayed": _SORTED,
    "RoutedDeadLetters.pending": _INDEPENDENT,
    "RoutedDeadLetters.sequences": _SORTED,
    "JobTracker.progress": _SORTED,
    "TopicSubscription.redriven": _SORTED,
    "InflightWindow.cancelled": _SORTED,
    "InflightWindow.lost_several": _SORTED,
    "MessageGroups._leased": _LOOKED_UP,
    "MessageGroups._waiting": _LOOKED_UP,
    "LeaseIndex._by_consumer": _SORTED,
    "LeaseIndex._connected": _SORTED,
    "LeaseIndex._records": _LOOKED_UP,
    "StreamMarks.requests": _SORTED,
    "StreamGroups.groups": _SORTED,
    "StreamGroup.consumers": _SORTED,
    "PendingEntries._ids_by_consumer": _LOOKED_UP,
    "PendingEntries.counts": _SORTED,
    "RequestResults._forgotten": _SORTED,
    "Idempotence._tokens": _LOOKED_UP,
    # The catalogue
    "Nodes._nodes": _SORTED,
    "Nodes._removed": "only looked up by key; the lowest id is forgotten first",
    "Assignments._moving": _INDEPENDENT,
    "DeadLetterIndex._sources": _LOOKED_UP,
    "DeadLetterIndex._targets": _LOOKED_UP,
    "Topics._by_group": _LOOKED_UP,
    "Topics._kafka_defaults": _LOOKED_UP,
    "Topics.exclusive": _INDEPENDENT,
    "Catalogue.exclusive_queues": _INDEPENDENT,
    "Subscriptions._by_topic": _LOOKED_UP,
    "AppliedPolicies.definition": _LOOKED_UP,
    "Policies._by_vhost": _SORTED,
    "VirtualHosts._by_amqp_name": _LOOKED_UP,
    "Bindings._by_source": _INDEPENDENT,
    "Bindings._by_destination": _LOOKED_UP,
    "Quotas.limits": _SORTED,
    "Quotas.owners": _INDEPENDENT,
    "Owners.items": _SORTED,
    "Accounts.epochs": _LOOKED_UP,
    "Accounts.old_passwords": _INDEPENDENT,
    "GroupConfigs._groups": _SORTED,
    # Coordinators
    "OffsetStore._topics": _SORTED,
    "OffsetStore._seek_epochs": _SORTED,
    "OffsetStore._kafka": _INDEPENDENT,
    "OffsetStore._pending": _SORTED,
    "_KafkaState.annotations": _SORTED,
    "GroupMembership._groups": _SORTED,
    "Group.members": _SORTED,
    "Group.owners": _LOOKED_UP,
    "Group.targets": _INDEPENDENT,
    "Member.held": _INDEPENDENT,
    "StagedOffsets._open": _SORTED,
    "TransactionTable.active": _INDEPENDENT,
    "GroupOwners._users": _INDEPENDENT,
    "GroupOwners._counts": _LOOKED_UP,
}


def _deadlines(window) -> list[int]:
    """A run may also have keys for offsets inside it, which are left from before it was merged."""
    keys = set()
    for key in window._deadlines:
        offset = key & OFFSET_MASK
        ((first, _, _),) = window.states.overlapping(offset, offset)
        keys.add(key - offset + first)
    return sorted(keys)


def _attributes(window) -> list[object]:
    """Like `_deadlines` for delays and TTLs, whose queues depend on the records' states."""
    attributes = window.attributes
    queues = []
    for index in (attributes.schedule, attributes.expiry):
        queue = []
        for key in index._queue:
            before = (key & OFFSET_MASK) - 1
            state = window.states.get(before) if before >= 0 else None
            is_inside = state is not None and state.kind in FREE and index.at(before) == key >> OFFSET_BITS
            if not is_inside:
                queue.append(key)
        queues.append(queue)
    return [attributes, queues]


def _leases(window) -> list[object]:
    """A lease's ranges may also cover records that it no longer holds."""
    leases = window.leases
    held = [window.runs_of_lease(lease, lease.records) for lease in leases.oldest_first()]
    return [leases, held]


def _without_zeros(counts: dict[int, int]) -> list[tuple[int, int]]:
    return sorted((key, count) for key, count in counts.items() if count)


def _dedup_entries(table) -> list[object]:
    """The table applies time shifts lazily, and its queue may also have superseded entries."""
    assert [entry for entry in table._order if table._entries.get(entry[0]) is entry] == [*table._entries.values()]
    return [_row(entry, table._shifts) for entry in table._entries.values()]


def _string_index(index) -> list[object]:
    """The index applies time shifts lazily. Shifting a copy leaves that to the replica."""
    shifted = index.copy()
    for _ in shifted.finish_shifts():
        pass
    return [getattr(shifted, name) for name in shifted.__struct_fields__]


VIEWS = {
    "RunMap": lambda runs: [len(runs), list(runs)],
    "RangeSet": lambda ranges: [ranges.count, list(ranges)],
    "PackedRanges": lambda ranges: [len(ranges), list(ranges)],
    "PagedRanges": list,
    "SortedInts": list,
    "StringIndex": _string_index,
    "InflightWindow._deadlines": _deadlines,
    "InflightWindow.attributes": _attributes,
    "InflightWindow.leases": _leases,
    "DeadlineIndex._queue": lambda index: "see _attributes",
    "Lease.ranges": lambda lease: "see _leases",
    "MessageGroups._waiting": lambda groups: {
        name: [offset for offset in offsets if offset not in groups._done]
        for name, offsets in groups._waiting.items()
    },
    "StreamMarks._idempotence": lambda marks: marks.idempotence,  # created on first use
    "StreamGroups._results": lambda groups: groups.results,  # created on first use
    "DedupTable._entries": _dedup_entries,
    "DedupTable._order": lambda table: "see _dedup_entries",
    "PendingEntries._entries": lambda pending: [pending[entry_id][:-1] for entry_id in sorted(pending._entries)],
    "RoutedDeadLetters.pending": lambda routed: {
        target: [(batch.number, batch.route, [each for each in batch.ranges if each.targets]) for batch in batches]
        for target, batches in routed.pending.items()
    },
    "Assignments._replicas": lambda table: _without_zeros(table._replicas),
    "Assignments._held": lambda table: _without_zeros(table._held),
    "Assignments._preferred": lambda table: _without_zeros(table._preferred),
}

EXEMPTIONS = Exemptions(LOCAL, UNORDERED, VIEWS)
