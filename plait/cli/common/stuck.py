"""The reasons why a queue or subscription is stuck."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import trio

from plait import Client, Unavailable
from plait.cli.common.output import print_line

QUORUM_CHECK_S = 2.0
"""How long `describe` waits before it asks whether the quorum is lost."""


def is_stuck(reasons: Iterable[Mapping[str, str]]) -> bool:
    return any(each.get("severity") != "info" for each in reasons)


def status_of(reasons: Iterable[Mapping[str, str]], *, is_known: bool = True) -> str:
    """Summarize reasons for a table cell."""
    codes = dict.fromkeys(each["code"].replace("_", " ") for each in reasons)
    return ", ".join(codes) or ("ok" if is_known else "unknown")


def print_stuck(reasons: Iterable[Mapping[str, str]], subject: str) -> None:
    for each in reasons:
        print()
        state = "waiting" if each.get("severity") == "info" else "stuck"
        print_line(f"{subject} is {state}. {each['message']}")
        print_line(f"  {each['advice']}")


async def require_quorum(client: Client, name: str) -> None:
    """Wait until a queue or topic can be described. Raises Unavailable with the reason if it has no quorum."""
    with trio.move_on_after(QUORUM_CHECK_S):
        await client.describe(name)
        return
    for each in await client.diagnose(name):
        if each["code"] == "no_quorum":
            raise Unavailable(f"{name} is stuck. {each['message']} {each['advice']}")
