"""Catalogue commands for small strings and for the deadlines of strings and topics (Redis keys)."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class ChangeKeys:
    """Apply one action to each of the named keys that meets all `conditions`."""

    action: str
    """One of "set", "delete" (both for strings only) and "expire", which changes only the deadline."""
    names: list[str] = field(hash=False)
    value: bytes = b""
    deadline: str = "never"
    """How the new deadline is found: "never", "keep", "at" `deadline_ms`, `deadline_ms` "after" now, or "extend"
    the current one by `deadline_ms`, unless that would expire the key.
    """
    deadline_ms: int = 0
    conditions: list[str] = field(default_factory=list, hash=False)
    """Any of "absent", "present", "equal" (the value is `token`), "persistent" (no deadline),
    "volatile" (has one), and "later" or "earlier" (the new deadline and the current one).
    """
    token: bytes = b""
    wants_previous: bool = False
    """Whether the outcome includes the first key's previous value."""
    topic_id: int = 0
    """The topic whose deadline changes, or 0 for strings."""
    request: list[int] = field(default_factory=list, hash=False)
    """[node, incarnation, number]. A repeated request is not applied again."""
    log_time_ms: int = 0


@dataclass(frozen=True, slots=True)
class ExpireKeys:
    """Advance the log time and remove the strings that have expired. Expired topics can then be deleted."""

    log_time_ms: int


KeyCommand = ChangeKeys | ExpireKeys
KEY_NUMBERS: dict[type[Any], int] = {ChangeKeys: 235, ExpireKeys: 236}
