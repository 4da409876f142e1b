"""Reports the progress of long work."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, ClassVar

from plait.common.escaping import escape


class Progress:
    """A progress bar on stderr, shown only if stderr is a terminal."""

    listener: ClassVar[Callable[[str, float], None] | None] = None
    """If set, it gets the label and the completed fraction, and no bar is shown."""

    def __init__(self, label: str, total: int | None, unit: str = "records", quiet: bool = False) -> None:
        self._bar: Any = None
        self._task: Any = None
        self._label = label
        self._total = total
        self._done = 0.0
        self.advance(0)  # tells the listener that this step has begun
        if quiet or Progress.listener or not sys.stderr.isatty():
            return
        from rich.console import Console
        from rich.progress import BarColumn, DownloadColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn
        from rich.progress import Progress as Bar

        done = DownloadColumn() if unit == "bytes" else MofNCompleteColumn()
        columns = (TextColumn("{task.description}", markup=False), BarColumn(), done, TimeElapsedColumn())
        self._bar = Bar(*columns, console=Console(stderr=True), transient=True)
        self._task = self._bar.add_task(escape(label), total=total)
        self._bar.start()

    def advance(self, count: float) -> None:
        if Progress.listener and self._total:
            self._done += count
            Progress.listener(self._label, self._done / self._total)
        if self._bar is not None:
            self._bar.advance(self._task, count)

    def close(self) -> None:
        """Remove the bar from the terminal."""
        if self._bar is not None:
            self._bar.stop()
            self._bar = None

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
