"""How a measurement ends before its time: with its brokers and its folder, however it is told.

The parts of a benchmark that the command line asks for.
"""

from __future__ import annotations

import signal
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path


def fresh_folder(prefix: str, data: Path) -> Path:
    """A new folder for the brokers' data in `data`, which is made if it is not there."""
    data.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=prefix, dir=data))


@contextmanager
def sigterm_interrupts() -> Iterator[None]:
    """SIGTERM ends what is inside as Ctrl-C does."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def chosen(only: Sequence[str] | None, parts: Sequence[str]) -> list[str] | str:
    """What is to be measured of these parts, or what is wrong with what was asked for (None: everything)."""
    asked = [part for given in only or [",".join(parts)] for part in given.split(",") if part]
    unknown = [part for part in asked if part not in parts]
    if unknown or not asked:
        return f"--only: {', '.join(unknown) or 'nothing'} cannot be measured; choose of {', '.join(parts)}"
    return asked
