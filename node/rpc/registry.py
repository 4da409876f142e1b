"""The table of all partition and coordinator RPCs."""

from typing import Any

from node.rpc import browse, groups, partition, transactions
from node.rpc.base import Question

_TYPES: tuple[type[Question[Any]], ...] = (
    partition.FetchFrom,
    partition.Find,
    partition.Describe,
    partition.SettleLeases,
    partition.ReturnLeases,
    groups.CommitTo,
    groups.PositionsOf,
    groups.JoinTo,
    groups.HeartbeatTo,
    groups.LeaveFrom,
    groups.MemberCommitTo,
    groups.GroupsOf,
    partition.ApplyCommand,
    browse.PeekAt,
    browse.PendingAt,
    browse.TraceOf,
    partition.ApplyAgain,
    partition.RedriveStatus,
    partition.Heed,
    partition.SubscribeTo,
    partition.SeekTo,
    groups.PositionOf,
    groups.SetPosition,
    transactions.BeginAt,
    transactions.JoinAt,
    transactions.EndAt,
    transactions.TransactionsOf,
    transactions.StageAt,
    transactions.ApplyInTransaction,
    transactions.EndIn,
)
QUESTIONS = {rpc.KIND: rpc for rpc in _TYPES}
"""RPC types by wire number. Never reuse a number; 0, 100 and 101 are taken by node/routing/rpc_server.py."""
