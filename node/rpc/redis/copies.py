"""The RPC behind Redis's WAIT and WAITAOF."""

from __future__ import annotations

from msgspec import Struct

from node.rpc.base import LocalReplicas, Rpc, no_replica_error, rpc
from replication.runtime.promise import Promise


class SyncedReplicas(Struct, frozen=True, array_like=True):
    index: int
    has_leader_synced: bool
    synced_followers: int
    followers: int


@rpc(422, read_only=True)
class CountSyncedRpc(Rpc[SyncedReplicas]):
    """Count the replicas that have synced a Raft group's log up to `index`, or for 0, all that is committed.

    A follower whose node is down does not count, as in Redis.
    """

    index: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[SyncedReplicas]) -> None:
        def count(applied_index: int) -> SyncedReplicas:
            raft = replicas.group(group)
            if raft is None:
                raise no_replica_error()
            index = self.index or applied_index
            followers = raft.followers()
            synced = sum(follower.is_up and follower.index >= index for follower in followers)
            return SyncedReplicas(index, raft.synced_index >= index, synced, len(followers))

        replicas.read_index(group).map(count).then(promise.complete_from)
