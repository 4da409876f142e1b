"""The table of round trips and syncs, from the caps in tests/rounds."""

from __future__ import annotations

from tests.manual.markdown import table
from tests.rounds.operations import OPERATIONS


def parts() -> dict[str, str]:
    rows = [
        (each.title, str(each.caps.get("leader", "")), str(each.caps.get("other", "")))
        for each in OPERATIONS.values()
    ]
    return {"rounds": table(("Operation", "Through the leader", "Through another node"), rows)}
