"""Helpers for benchmark commands: temporary directories, SIGTERM handling and --only parsing."""

from __future__ import annotations

import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path


def create_temp_folder(prefix: str, data: Path) -> Path:
    """Create a temporary directory inside `data`, creating `data` if necessary."""
    data.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=prefix, dir=data))


@contextmanager
def sigterm_interrupts() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that brokers and temporary data are cleaned up."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def select_parts(only: Sequence[str] | None, parts: Sequence[str]) -> list[str] | str:
    """Return the parts selected by --only (all by default), or an error message."""
    selected = [part for given in only or [",".join(parts)] for part in given.split(",") if part]
    unknown = [part for part in selected if part not in parts]
    if unknown or not selected:
        return (
            f"--only: {', '.join(unknown) or 'an empty list'} cannot be measured; choose from {', '.join(parts)}"
        )
    return selected
