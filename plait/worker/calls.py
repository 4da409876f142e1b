"""The outcome of code that runs in another thread or task."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable
from typing import Any

from plait.client.runtime.event_loop import new_event


class Call:
    """The code keeps running if the task that waits for it is cancelled."""

    __slots__ = ("ended", "error", "is_in_thread", "on_end", "thread_id", "value")

    def __init__(self, *, is_in_thread: bool) -> None:
        self.is_in_thread = is_in_thread
        self.ended = new_event()
        self.on_end: Callable[[], None] | None = None
        self.thread_id = 0
        self.value: Any = None
        self.error: BaseException | None = None

    def end(self) -> None:
        """Call this on the event loop."""
        self.ended.set()
        if self.on_end is not None:
            self.on_end()

    def stack(self) -> str:
        """Return where the thread is, if the code still runs in one."""
        frame = None if self.ended.is_set() else sys._current_frames().get(self.thread_id)
        return "".join(traceback.format_stack(frame)) if frame else ""

    async def result(self) -> Any:
        """Return the code's result or raise its exception."""
        if not self.ended.is_set():
            await self.ended.wait()
        if self.error is None:
            return self.value
        try:
            raise self.error
        finally:
            self.error = None  # its traceback refers to this object
