"""The command that sets how long a stream remembers the tokens of idempotent appends."""

from __future__ import annotations

from node.records.entries import Command
from node.state.handlers.declaration import command
from node.state.handlers.interface import State


@command(Command.STREAM_CONFIGURE, since=6)
def configure(state: State, _: int, now_ms: int, duration_s: int | None, max_size: int | None, /) -> None:
    state.stream.idempotence.configure(duration_s, max_size)
