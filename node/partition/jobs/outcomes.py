"""Turns a worker's settlement of jobs into two log entries: their outcomes, and then the command.

Only the command links the jobs to their outcomes. So if a leader fails between the two, the jobs are delivered
again, and the stored outcomes are never seen.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from node.partition.publish import PublishHandler
from node.state.commands import jobs as job_commands
from node.state.commands import leases
from plait.wire.batch import BatchBuilder

_ACTIONS = {leases.ack.number: "ack", leases.return_.number: "return", leases.reject.number: "reject"}


def with_outcomes(publishes: PublishHandler, command: list[Any], outcomes: Sequence[bytes]) -> list[Any]:
    """Propose one outcome for each offset of an ack, return or reject. Return the command to propose instead."""
    number, subscription, items, *arguments = command
    builder = BatchBuilder(publishes.log_time_ms)
    for outcome in outcomes:
        builder.append(outcome)
    pointer = publishes.propose_outcomes(builder.build())
    pointers = []
    for lease_id, first, last in items:
        pointers.append([lease_id, first, last, pointer])
        pointer += last - first + 1
    action = _ACTIONS[number]
    delay_ms = arguments[0] if action == "return" else 0
    error = arguments[0] if action == "reject" and arguments else ""
    return job_commands.settle_jobs(subscription, items, action, delay_ms, error, pointers)
