"""Stores pages in Plait while the mirror reads the next ones.

Each set of pages passes two threads. The first asks the source which topics have these names now, so that records
of a recreated topic never join the old ones. The second stores the sets in order, and none after one that failed.
"""

from __future__ import annotations

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor

from plait.mirror.admission import recreated_error
from plait.mirror.link import Link, Task
from plait.mirror.logs.interface import Log
from plait.mirror.storing import store_pages
from plait.mirror_protocol.operations import Page

SETS_IN_FLIGHT = 4

Pages = list[tuple[Task, Page]]


class PageSender:
    def __init__(self, link: Link, source: Log) -> None:
        self._link = link
        self._source = source
        self._checking_thread = link.context.resources.enter_context(ThreadPoolExecutor(1))
        self._storing_thread = link.context.resources.enter_context(ThreadPoolExecutor(1))
        self._in_flight: deque[Future[None]] = deque()

    def send(self, pages: Pages) -> None:
        """Wait only for room. Raises the error of an earlier set."""
        self._wait_until_in_flight(SETS_IN_FLIGHT - 1)
        previous = self._in_flight[-1] if self._in_flight else None
        identities = self._checking_thread.submit(self._source.identities, {task.name for task, _ in pages})
        self._in_flight.append(self._storing_thread.submit(self._store, pages, identities, previous))

    def flush(self) -> None:
        self._wait_until_in_flight(0)

    def _wait_until_in_flight(self, count: int) -> None:
        while len(self._in_flight) > count:
            self._in_flight[0].result()  # a failed set stays, so every later call raises too
            self._in_flight.popleft()

    def _store(self, pages: Pages, identities: Future[dict[str, str]], previous: Future[None] | None) -> None:
        if previous is not None:
            previous.result()
        for task in {task for task, _ in pages}:
            if identities.result().get(task.name) != task.item.identity:
                with self._link.guard(task):
                    raise recreated_error(self._link.context, task)
        store_pages(self._link.context, pages)
