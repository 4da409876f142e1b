"""Stores pages (ranges of one partition's records) in Plait while the mirror reads the next ones.

For each set of pages, one thread asks the source for the current IDs ("identities") of their topics. A changed ID
means that the topic was recreated, and its records must not be appended to the copy of the old one.

The pages then go to several writers, which work at the same time. A partition always has the same writer, which
stores its pages in order, and none after one that failed. A `Task` is the mirror's work on one topic.
"""

from __future__ import annotations

from collections import defaultdict, deque
from concurrent.futures import Future, ThreadPoolExecutor

from plait.tools.mirror.admission import recreated_error
from plait.tools.mirror.link import Link, Task
from plait.tools.mirror.logs.interface import Log
from plait.tools.mirror.storing import store_pages
from plait.wire.mirror.operations import MirrorPage

SETS_IN_FLIGHT = 6
WRITERS = 3

Pages = list[tuple[Task, MirrorPage]]
Identities = Future[dict[str, str]]


class PageSender:
    def __init__(self, link: Link, source: Log) -> None:
        self._source = source
        self._checking_thread = link.context.resources.enter_context(ThreadPoolExecutor(1))
        self._writers = [_Writer(link) for _ in range(WRITERS)]
        self._in_flight: deque[list[Future[None]]] = deque()

    def send(self, pages: Pages) -> None:
        """Queue a set of pages. Blocks only while too many sets are in flight. Raises an earlier set's error."""
        self._wait_until_in_flight(SETS_IN_FLIGHT - 1)
        identities = self._checking_thread.submit(self._source.identities, {task.name for task, _ in pages})
        by_writer: dict[_Writer, Pages] = defaultdict(list)
        for task, page in pages:
            writer = self._writers[(hash(task.name) + page.partition) % WRITERS]
            by_writer[writer].append((task, page))
        self._in_flight.append([writer.submit(share, identities) for writer, share in by_writer.items()])

    def flush(self) -> None:
        self._wait_until_in_flight(0)

    def _wait_until_in_flight(self, count: int) -> None:
        while len(self._in_flight) > count:
            for stored in self._in_flight[0]:
                stored.result()  # a failed set stays, so every later call raises too
            self._in_flight.popleft()


class _Writer:
    def __init__(self, link: Link) -> None:
        self._link = link
        self._thread = link.context.resources.enter_context(ThreadPoolExecutor(1))
        self._latest: Future[None] | None = None

    def submit(self, pages: Pages, identities: Identities) -> Future[None]:
        self._latest = self._thread.submit(self._store, pages, identities, self._latest)
        return self._latest

    def _store(self, pages: Pages, identities: Identities, previous: Future[None] | None) -> None:
        if previous is not None:
            previous.result()  # raises if the previous pages failed
        for task in {task for task, _ in pages}:
            if identities.result().get(task.name) != task.item.identity:
                # The guard catches this error and stores it in `task.problem`. `store_pages` then skips this
                # task's pages, and stores the others.
                with self._link.guard(task):
                    raise recreated_error(self._link.context, task)
        store_pages(self._link.context, pages)
