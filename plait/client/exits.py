"""Decides whether leaving a `with` block waits for buffered work."""

from __future__ import annotations


def is_orderly(error: BaseException | None) -> bool:
    """Return whether a block that ends with `error` flushes. Cancellation and Ctrl-C must not wait."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_orderly, error.exceptions))
    return error is None or isinstance(error, Exception | SystemExit)
