"""Ask the coordinators how far a stream's consumer groups and SDK subscriptions have read."""

from __future__ import annotations

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from node.coordinator.registry import coordinator_groups
from node.routing.rpc_client import RpcClient
from node.rpc.consumer_groups import FetchOffsetsRpc, FindUnreadRpc
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise, all_of, rejected


def find_unread(rpc: RpcClient, catalogue: Catalogue, topic: Topic) -> Promise[int | None]:
    """Resolve to the lowest offset that one of them still needs, or to None if the topic has none."""
    try:
        coordinators = coordinator_groups(catalogue)
    except PlaitError as error:
        return rejected(error)
    if catalogue.features < FindUnreadRpc.SINCE:  # older nodes report only the groups that have committed
        listings = [rpc.call(group, FetchOffsetsRpc("", topic.topic_id)) for group in coordinators]
        return all_of(listings).map(
            lambda _: min(
                (stored.get(0, 0) for each in listings for stored in each.result().values()), default=None
            )
        )
    calls = [rpc.call(group, FindUnreadRpc(topic.topic_id, topic.name)) for group in coordinators]

    def lowest(_: None) -> int | None:
        offsets = [call.result() for call in calls]
        return min((offset for offset in offsets if offset is not None), default=None)

    return all_of(calls).map(lowest)
