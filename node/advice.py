"""What the broker tells an operator to do. The console and the CLI only show it."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class Step(Struct, frozen=True):
    purpose: str
    command: list[str]
    """The arguments of `plait`, unquoted. A word in capitals is for the operator to replace."""


class Advice(Struct, frozen=True):
    severity: Literal["error", "warning", "info"]
    title: str
    text: str
    steps: list[Step] = []
    node: int = 0
    """The node whose drain or removal this is about, or 0."""
