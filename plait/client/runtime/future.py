"""A lightweight future for asyncio and trio, allocated per request, batch or settlement but never per record."""

from __future__ import annotations

from typing import Generic, TypeVar

from plait.client.runtime.event_loop import Event, new_event

T = TypeVar("T")


class Future(Generic[T]):
    """A result that is set once. Later calls to `resolve` or `reject` are ignored."""

    __slots__ = ("_event", "_value", "done", "error")

    def __init__(self) -> None:
        self.done = False
        self.error: Exception | None = None
        self._value: T | None = None
        self._event: Event | None = None

    def resolve(self, value: T) -> None:
        if not self.done:
            self._value = value
            self._finish()

    def reject(self, error: Exception) -> None:
        if not self.done:
            self.error = error
            self._finish()

    async def wait_done(self) -> None:
        """Wait for completion without raising the future's error."""
        if not self.done:
            if self._event is None:
                self._event = new_event()
            await self._event.wait()

    async def wait(self) -> T:
        """Wait for completion, then return the value or raise the error."""
        await self.wait_done()
        if self.error is not None:
            raise self.error
        return self._value  # type: ignore[return-value]  # resolve() stored a T

    def _finish(self) -> None:
        self.done = True
        if self._event is not None:
            self._event.set()
