"""Looks up names for shell completion."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from plait import PlaitError
from plait.cli.common.contexts import ContextError
from plait.cli.common.options import Options
from plait.cli.common.server import choose_server
from plait.cli.common.session import open_client

if TYPE_CHECKING:
    from cyclopts.completion import CompletionContext

LOOKUP_S = 2.0
"""How long Tab waits for the broker."""


def broker_names(typed: CompletionContext, kinds: Sequence[str]) -> list[str]:
    """Return names from the broker that the typed command would reach, or none if it does not answer."""

    def given(name: str) -> str | None:
        argument = typed.get(name)
        return argument.value if argument is not None and isinstance(argument.value, str) else None

    async def look_up() -> list[str]:
        options = Options(server=given("--server"), context=given("--context"), namespace=given("--namespace"))
        with trio.move_on_after(LOOKUP_S), suppress(PlaitError, ContextError):
            async with open_client(choose_server(options)) as client:
                rows = await client.overview(kinds[0] if len(kinds) == 1 else "")
            topic = given("topic") or given("target") or given("--from")
            return [row["name"] for row in rows if row["kind"] in kinds and row["topic"] in (None, topic)]
        return []

    return sorted({name for name in trio.run(look_up) if name.startswith(typed.incomplete) and name.isprintable()})
