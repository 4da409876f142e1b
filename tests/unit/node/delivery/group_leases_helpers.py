"""What test_group_leases.py shares with other tests."""

from __future__ import annotations

from node.delivery.attributes import RecordAttributes
from node.delivery.subscription import SharedSubscription


def queue_of(groups):
    shared = SharedSubscription()
    for offset, group in enumerate(groups):
        shared.add_records(0, RecordAttributes(offset, offset, group=group))
    return shared
