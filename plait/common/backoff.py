"""Exponential backoff, for the clients and the server."""

from __future__ import annotations

from typing import Generic, TypeVar

T = TypeVar("T", int, float)


class Backoff(Generic[T]):
    """Delays that double from `first` up to `limit`, in the unit of those two."""

    __slots__ = ("_first", "_limit", "_next")

    def __init__(self, first: T, limit: T) -> None:
        self._first: T = first
        self._limit: T = limit
        self._next: T = first

    def next(self) -> T:
        delay = self._next
        self._next = min(2 * delay, self._limit)
        return delay

    def reset(self) -> None:
        self._next = self._first
