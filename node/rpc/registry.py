"""The table of all partition and coordinator RPCs."""

from typing import Any

from node.rpc import browse, classic_groups, groups, kafka_groups, partition, queues, receive, transactions
from node.rpc.base import Rpc

_TYPES: tuple[type[Rpc[Any]], ...] = (
    partition.FetchRpc,
    partition.FindOffsetRpc,
    partition.DescribeRpc,
    partition.SettleLeasesRpc,
    partition.ReleaseLeasesRpc,
    groups.CommitOffsetsRpc,
    groups.FetchOffsetsRpc,
    groups.JoinGroupRpc,
    groups.HeartbeatRpc,
    groups.LeaveGroupRpc,
    groups.MemberCommitRpc,
    groups.DescribeGroupsRpc,
    classic_groups.IssueMemberIdRpc,
    classic_groups.JoinClassicRpc,
    classic_groups.SyncClassicRpc,
    classic_groups.ClassicHeartbeatRpc,
    classic_groups.LeaveClassicRpc,
    classic_groups.DeleteGroupRpc,
    classic_groups.ReportGroupsRpc,
    partition.CommandRpc,
    browse.PeekRpc,
    browse.PendingRpc,
    browse.TraceRpc,
    partition.IdempotentCommandRpc,
    partition.RedriveStatusRpc,
    partition.SettingsBarrierRpc,
    partition.SubscribeRpc,
    partition.SeekSharedRpc,
    groups.WatchSeekRpc,
    groups.SeekStreamRpc,
    *kafka_groups.RPCS,
    transactions.BeginTransactionRpc,
    transactions.AddParticipantsRpc,
    transactions.EndTransactionRpc,
    transactions.DescribeTransactionsRpc,
    transactions.StageOffsetsRpc,
    transactions.TransactionalCommandRpc,
    transactions.TransactionMarkerRpc,
    receive.ReceiveRpc,
    receive.CancelReceiveRpc,
    receive.SettleReceivedRpc,
    queues.QueueCountsRpc,
)
RPC_TYPES = {rpc.KIND: rpc for rpc in _TYPES}
"""RPC types by wire number. Never reuse a number; 0, 100 and 101 are taken by node/routing/rpc_server.py."""
