"""The dispatch table of partition commands. `Command` documents the arguments of each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from inspect import signature
from typing import Any

from node.records.entries import Command
from node.state.handlers import (
    dead_letters,
    imports,
    lease_expiry,
    leases,
    queues,
    redrive,
    retention,
    stream_groups,
    stream_idempotence,
    stream_references,
    streams,
    subscriptions,
    time_shift,
    usage,
)
from node.state.handlers.interface import State
from replication.machine.interface import NewerVersion

HANDLERS: dict[int, Callable[..., Any]] = {
    Command.LEASE: leases.lease,
    Command.CLAIM: leases.claim_idle,
    Command.MAKE_DURABLE: leases.make_durable,
    Command.ACK: leases.ack,
    Command.ACK_DELIVERED: leases.ack_delivered,
    Command.ACK_SOFT: leases.ack_soft,
    Command.RETURN: leases.return_,
    Command.RELEASE: leases.release,
    Command.EXTEND: leases.extend,
    Command.SET_VISIBILITY: leases.set_visibility,
    Command.REJECT: leases.reject,
    Command.DROP_UNDECODABLE: leases.drop_undecodable,
    Command.DUE: lease_expiry.due,
    Command.DUE_STEP: lease_expiry.due_step,
    Command.CONSUMER_GONE: lease_expiry.consumer_gone,
    Command.CONSUMER_GONE_STEP: lease_expiry.consumer_gone_step,
    Command.NODE_RESTARTED: lease_expiry.node_restarted,
    Command.NODE_RESTARTED_STEP: lease_expiry.node_restarted_step,
    Command.CONFIGURE: queues.configure,
    Command.SETTINGS_BARRIER: queues.settings_barrier,
    Command.COUNT_DISCARDS: queues.count_discards,
    Command.PURGE: queues.purge_step,
    Command.FORGET_DEDUP_IDS: lambda state, *_: state.dedup.clear(),
    Command.REWIND_TIME: time_shift.rewind,
    Command.UNDO_REWIND: time_shift.undo_rewind,
    Command.DROP: queues.drop,
    Command.DEAD_LETTER: queues.dead_letter,
    Command.EVICT: queues.evict,
    Command.SET_DEAD_LETTER_TARGET: dead_letters.set_target,
    Command.DEAD_LETTERED: dead_letters.dead_lettered,
    Command.DROP_DEAD_LETTER_CYCLE: dead_letters.drop_cycle,
    Command.ROUTE_DEAD_LETTERS: dead_letters.route,
    Command.DEAD_LETTERS_ROUTED: dead_letters.routed,
    Command.REDRIVE: redrive.redrive,
    Command.REDRIVE_STEP: redrive.redrive_step,
    Command.REDRIVEN: redrive.redriven,
    Command.REDRIVE_STOP: redrive.redrive_stop,
    Command.REDRIVE_BACK: redrive.redrive_back,
    Command.REDRIVE_PASSED: redrive.redrive_passed,
    Command.REDELIVER: redrive.redeliver,
    Command.REDELIVERED: redrive.redelivered,
    Command.TRIM: retention.trim,
    Command.TRIM_DEAD_LETTERS: retention.trim_dead_letters,
    Command.COMPACT: retention.compact,
    Command.COMPACTED: retention.compacted,
    Command.STREAM_GROUP: stream_groups.apply,
    Command.STREAM_DELETE: streams.delete,
    Command.STREAM_TRIM: streams.trim,
    Command.STREAM_SET_ID: streams.set_id,
    Command.STREAM_DELETE_REFERENCES: stream_references.delete,
    Command.STREAM_TRIM_REFERENCES: stream_references.trim,
    Command.STREAM_CONFIGURE: stream_idempotence.configure,
    Command.SUBSCRIBE: subscriptions.subscribe,
    Command.CREATE_SUBSCRIPTION: subscriptions.create,
    Command.DELETE_SUBSCRIPTION: subscriptions.delete,
    Command.CONFIGURE_SUBSCRIPTION: subscriptions.configure,
    Command.SEEK: subscriptions.seek,
    Command.FILTER: subscriptions.apply_filter,
    Command.TOPIC_DEAD_LETTERED: subscriptions.dead_lettered,
    Command.IMPORT_BEGIN: imports.begin,
    Command.IMPORT_CHUNK: imports.add_chunk,
    Command.IMPORT_FINISH: imports.finish,
    Command.ATTACH: usage.attach,
    Command.UNUSED: usage.unused,
    Command.TOUCH: usage.touch,
    Command.EXPIRE_IF_EMPTY: usage.expire_if_empty,
    Command.BEGIN_TRANSACTION: lambda state, _, now_ms, *args: state.transactions.begin(now_ms, *args),
    Command.ACK_IN_TRANSACTION: lambda state, _, now_ms, *args: state.transactions.ack(*args),
    Command.END_TRANSACTION: lambda state, _, now_ms, *args: state.transactions.end(now_ms, *args),
}
"""Each handler takes (state, lease id, log time, *arguments), is deterministic and returns plain data."""


def apply_command(state: State, lease_id: int, log_time_ms: int, command: Sequence[Any]) -> Any:
    """Run a command's handler. Raises NewerVersion for an unknown command or number of arguments."""
    handler = HANDLERS.get(command[0])
    if handler is not None:
        arguments = (state, lease_id, log_time_ms, *command[1:])
        try:
            return handler(*arguments)
        except TypeError:
            if _accepts(handler, arguments):  # a bug inside the handler
                raise
    raise NewerVersion(f"this version does not know the command {command!r}; upgrade this node")


def _accepts(handler: Callable[..., Any], arguments: Sequence[Any]) -> bool:
    try:
        signature(handler).bind(*arguments)
    except TypeError:
        return False
    return True
