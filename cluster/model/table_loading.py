"""Loads a catalogue table in steps beside the one in use, and then swaps the two."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeVar

from replication.machine.interface import Steps

T = TypeVar("T")
STEP_ROWS = 64


def swap_contents(table: T, other: T, *links: str) -> None:
    """Swap the attributes of two tables in place, so that code which holds `table` sees the new contents.

    `links` names the attributes that refer to other tables. They are not swapped.
    """
    own = vars(table)
    others = vars(other)
    for name in own.keys() - links:
        own[name], others[name] = others[name], own[name]


def for_each(rows: Iterable[T], load: Callable[[T], object]) -> Steps[None]:
    """Call `load` for each row, and yield every STEP_ROWS rows so that the event loop is not blocked."""
    for number, row in enumerate(rows, 1):
        load(row)
        if number % STEP_ROWS == 0:
            yield
