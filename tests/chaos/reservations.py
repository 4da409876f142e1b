"""Keeps two overlapping faults from striking the same node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from tests.chaos.boxes import Box
from tests.chaos.fleet import Fleet


class NotNow(Exception):
    """No node is available for the fault."""


@contextmanager
def taken(fleet: Fleet, random: Random, count: int = 1) -> Iterator[list[Box]]:
    """Reserve nodes that no other fault is using. Raises NotNow."""
    free = [box for box in fleet.members if box.is_up and not box.busy]
    if len(free) < count:
        raise NotNow
    boxes = random.sample(free, count)
    with reserved(boxes):
        yield boxes


@contextmanager
def reserved(boxes: list[Box]) -> Iterator[None]:
    for box in boxes:
        box.busy = True
    try:
        yield
    finally:
        for box in boxes:
            box.busy = False
