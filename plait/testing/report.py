"""Describes the broker's state for the report of a failed test."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import Any

BODY_CHARACTERS_MAX = 200
BACKLOGS_MAX = 30


def describe(status: dict[str, Any], namespace: str) -> Iterator[str]:
    """Yield lines for the result of the `status` control. Names and bodies are quoted."""
    for fault in status["faults"]:
        where = repr(fault["name"]) if fault["name"] else "all queues and topics"
        yield f"fault {fault['kind']} on {where}, injected: {fault['injected']}"
    for seed in sorted({fault["seed"] for fault in status["faults"]}):
        yield f"repeat these faults with --plait-seed={seed}"
    if status["advanced_ms"]:
        yield f"time was advanced by {timedelta(milliseconds=status['advanced_ms'])}"
    backlogs = [each for each in status["backlogs"] if each["backlog"] != 0]
    for each in backlogs[:BACKLOGS_MAX]:
        reader = f" for {each['subscription']!r}" if each["subscription"] else ""
        figures = (
            f"unacked {each['leased'] or 0}, delayed {each['delayed'] or 0}, consumers {each['consumers'] or 0}"
        )
        yield f"{each['name']!r}{reader}: backlog {each['backlog']}, {figures}"
        yield from (f"  unacked, offset {message['offset']}: {_body(message)}" for message in each["unacked"])
    if len(backlogs) > BACKLOGS_MAX:
        yield f"more backlogs: {len(backlogs) - BACKLOGS_MAX}"
    if not backlogs:
        yield "no queue or subscription has a backlog"
    for each in status["dead_letters"]:
        yield f"{each['name']!r}: dead letters {each['count']}"
        for message in each["latest"]:
            reason, queue, error = (message["properties"].get(f"plait.dead-letter.{part}") for part in _DEATH)
            cause = f", error {str(error)[-BODY_CHARACTERS_MAX:]!r}" if error else ""
            yield f"  {reason!r} in {str(queue).removeprefix(f'{namespace}.')!r}{cause}: {_body(message)}"


_DEATH = ("reason", "queue", "error")


def _body(message: dict[str, Any]) -> str:
    return f"{message['body']!r:.{BODY_CHARACTERS_MAX}}"
