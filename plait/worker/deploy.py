"""Decides which of the settings in a worker's code it applies. No I/O.

A worker that starts applies each setting whose value in the code differs from what the code last declared. A
setting that the code no longer has returns to its default, unless an operator has changed it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from plait.client.destination import Description
from plait.client.reconcile import (
    RESIZED,
    Plan,
    default_dead_letter_name,
    is_default,
    own_settings,
    remembered_in,
    with_one_dead_letter_target,
)
from plait.wire.worker_settings import DEFAULTS, GIVEN, declaration, declared_by_worker


def changes_in_code(
    code: Mapping[str, Any], last: Mapping[str, Any], current: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the settings to change, given those of the code now and before, and those of the broker."""
    wanted = {name: value for name, value in code.items() if name not in last or last[name] != value}
    for name, value in last.items():
        if name not in code and name not in RESIZED and name in current and current[name] == value:
            wanted[name] = DEFAULTS.get(name)
    if "replicas" in wanted and wanted["replicas"] is None:  # a resize cannot remove the number
        del wanted["replicas"]
    return {name: value for name, value in wanted.items() if name not in current or current[name] != value}


def plan_start(code: Mapping[str, Any], found: Description, refused: Collection[str]) -> Plan:
    """Plan a queue's changes for a worker that starts."""
    own = own_settings(found)
    remembered = remembered_in(found)
    last = declared_by_worker(remembered)
    changes = changes_in_code(code, last or {}, own)
    changes = {name: value for name, value in changes.items() if name not in refused}
    changes = with_one_dead_letter_target(found, changes)
    changes = _with_dead_letter_queue(code, found, changes, refused)
    if last is None:
        if not code and not changes:  # such a worker needs no right to configure
            return Plan({}, remembered)
        if given := [
            name for name, value in own.items() if name not in code and not is_default(found, name, value)
        ]:
            remembered[GIVEN] = " ".join(sorted(given))
    # A refused setting keeps its last declaration, so that the next start tries it again.
    declared = {name: value for name, value in code.items() if name not in refused}
    declared |= {name: value for name, value in (last or {}).items() if name in refused}
    return Plan(changes, remembered | declaration(declared))


def plan_repair(code: Mapping[str, Any], found: Description, refused: Collection[str]) -> Plan:
    """Plan only a missing dead-letter queue. A newer deploy may have replaced the code of a running worker."""
    remembered = remembered_in(found)
    last = declared_by_worker(remembered)
    return Plan(_with_dead_letter_queue(code if last is None else last, found, {}, refused), remembered)


def has_dead_letter_target(settings: Mapping[str, Any]) -> bool:
    return bool(settings.get("dead_letter")) or settings.get("dead_letter_exchange") is not None


def _with_dead_letter_queue(
    code: Mapping[str, Any], found: Description, changes: dict[str, Any], refused: Collection[str]
) -> dict[str, Any]:
    """Without a target, the broker would discard the messages that the worker gives up."""
    if "dead_letter" in refused or has_dead_letter_target(found.settings | changes):
        return changes
    return changes | {"dead_letter": code.get("dead_letter") or default_dead_letter_name(found.name)}
