"""Prints the broker's advice."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Mapping
from typing import Any

from plait.cli.common.output import print_line

_LABELS = {"error": "error", "warning": "warning", "info": "note"}


def print_advice(items: Iterable[Mapping[str, Any]]) -> None:
    for advice in items:
        print_line(f"{_LABELS[advice['severity']]}: {advice['title']}. {advice['text']}")
        for step in advice["steps"]:
            print_line(f"  {step['purpose']}: {shlex.join(['plait', *step['command']])}")
