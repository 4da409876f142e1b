"""Profiles a benchmark's process."""

from __future__ import annotations

import cProfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext


@contextmanager
def profiled(path: str) -> Iterator[None]:
    """Write a cProfile of the block to `path`, unless `path` is empty."""
    profile = cProfile.Profile()
    try:
        with profile if path else nullcontext():
            yield
    finally:
        if path:
            profile.dump_stats(path)
