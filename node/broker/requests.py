"""Promise helpers shared by the parts of the broker facade."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TypeVar

from replication.runtime.environment import Tasks
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")


def spawn_request(tasks: Tasks, name: str, work: Awaitable[T]) -> Promise[T]:
    """Run `work` in a new task and return a promise of its result."""
    return spawn(tasks, f"broker/{name}", work)
