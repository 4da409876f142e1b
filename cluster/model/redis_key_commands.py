"""Catalogue commands for small strings and for the deadlines of strings and topics (Redis keys)."""

from __future__ import annotations

from math import inf
from typing import Literal, get_args

from msgspec import Struct, field

from cluster.model.command_table import CATALOGUE, command
from cluster.model.level_rules import PLAIN, Each, OneOf, plain

DEADLINE_MS_MAX = 2**63 - 1

KeyAction = Literal["set", "delete", "expire"]
Deadline = Literal["never", "keep", "at", "after", "extend"]
Condition = Literal["absent", "present", "equal", "persistent", "volatile", "later", "earlier"]

_ACTION_LEVELS = OneOf(plain(get_args(KeyAction)))
DEADLINE_LEVELS = OneOf(plain(get_args(Deadline)))
CONDITION_LEVELS = OneOf(plain(get_args(Condition)))


@command(
    CATALOGUE,
    235,
    since=6,
    action=_ACTION_LEVELS,
    value=PLAIN,
    deadline=DEADLINE_LEVELS,
    conditions=Each(CONDITION_LEVELS),
    token=PLAIN,
)
class ChangeKeys(Struct, frozen=True):
    """Apply one action to each of the named keys that meets all `conditions`."""

    action: KeyAction
    """One of "set", "delete" (both for strings only) and "expire", which changes only the deadline."""
    names: list[str]
    value: bytes = b""
    deadline: Deadline = "never"
    """How the new deadline is found: "never", "keep", "at" `deadline_ms`, `deadline_ms` "after" now, or "extend"
    the current one by `deadline_ms`, unless that would expire the key.
    """
    deadline_ms: int = 0
    conditions: list[Condition] = field(default_factory=list)
    """Any of "absent", "present", "equal" (the value is `token`), "persistent" (no deadline),
    "volatile" (has one), and "later" or "earlier" (the new deadline and the current one).
    """
    token: bytes = b""
    wants_previous: bool = False
    """Whether the outcome includes the first key's previous value."""
    topic_id: int = 0
    """The topic whose deadline changes, or 0 for strings."""
    request: list[int] = field(default_factory=list)
    """[node, incarnation, number]. A repeated request is not applied again."""
    log_time_ms: int = 0


@command(CATALOGUE, 236, since=6)
class ExpireKeys(Struct, frozen=True):
    """Advance the log time and remove the strings that have expired. Expired topics can then be deleted."""

    log_time_ms: int = 0


@command(CATALOGUE, 280, since=7)
class MoveStrings(Struct, frozen=True):
    """Create the strings' own Raft group, after which those in the catalogue no longer change."""

    is_done: bool
    """Whether that group has them all, so that the catalogue drops them."""
    avoid: list[int]
    """Nodes that are down. They get replicas only as a last resort."""
    log_time_ms: int = 0


@command(CATALOGUE, 281, since=7)
class RewindTime(Struct, frozen=True):
    """Move the catalogue's log time back, after a clock error, and with it the deadlines that are near."""

    log_time_ms: int = 0


KeyCommand = ChangeKeys | ExpireKeys


def new_deadline(kind: Deadline, time_ms: int, current: float, now_ms: int) -> float:
    """Evaluate `ChangeKeys.deadline`. Infinity stands for no deadline."""
    deadline = {"never": inf, "keep": current, "at": 0, "after": now_ms, "extend": current}[kind] + time_ms
    return current if kind == "extend" and deadline <= now_ms else deadline


def stored_deadline(deadline: float) -> int | None:
    return None if deadline == inf else max(0, min(int(deadline), DEADLINE_MS_MAX))


def conditions_hold(conditions: list[Condition], exists: bool, is_equal: bool, current: float, new: float) -> bool:
    """Evaluate `ChangeKeys.conditions`, given the current deadline and the new one."""
    if not conditions:
        return True
    holds = {
        "absent": not exists,
        "present": exists,
        "equal": is_equal,
        "persistent": current == inf,
        "volatile": current != inf,
        "later": new > current,
        "earlier": new < current,
    }
    return all(holds[each] for each in conditions)
