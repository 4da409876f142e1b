"""The tasks of one round: two workers, and two clients that enqueue, cancel, retry and wait for results.

Each attempt returns a text of its own. So a result shows which attempt was acknowledged, and must never change.
"""

from __future__ import annotations

import itertools
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import TypeVar

import trio

import plait
from plait.tasks.job import Job
from plait.wire.errors import PlaitError
from tests.chaos.access import Access
from tests.chaos.events import Events

T = TypeVar("T")
PAIRS = 2
"""Of a worker and a client. Each pair tries another node first."""
STORIES = 3
"""How many jobs or batches a client follows at a time."""
PAUSE_S = 0.3
DEADLINE_S = 8.0
SLOW_S = 1.5
NEVER_S = 20 * 86_400
"""A delay that no wrong clock passes."""


class Tasks:
    """One process's view of the application."""

    def __init__(self, load: TaskLoad) -> None:
        self.app = plait.Worker()
        queue, dead_letter = load.names
        task = self.app.task(
            queue=queue,
            dead_letter=dead_letter,
            partitions=2,
            lease_ms=3_000,
            concurrency=4,
            max_attempts=1_000,
            backoff_s=0.05,
            backoff_max_s=0.2,
        )

        @task
        async def work(token: str, kind: str) -> str:
            result = f"{token} #{len(load.results[token])}"
            load.results[token].append(result)
            if kind == "slow":
                plait.current_attempt().report_progress(token)
                await trio.sleep(SLOW_S)
            if kind == "flaky" and len(load.results[token]) == 1:
                raise OSError(token)
            if kind == "fail":
                raise plait.Reject(token)
            return result

        @task
        async def collect(jobs: list[plait.Job[str]]) -> list[str]:
            return [(await job.ainfo()).status for job in jobs]

        self.work = work
        self.collect = collect


class TaskLoad:
    def __init__(self, name: str, seed: int, events: Events, slowdown: int, access: Access) -> None:
        self.names = name, f"{name}-dead"
        self.results: dict[str, list[str]] = defaultdict(list)
        """By token, what each attempt that has begun would return."""
        self.endings: dict[Job, tuple[str, object]] = {}
        """The status and the result that a client has seen."""
        self._unconfirmed = 0
        self._events = events
        self._access = access
        self._random = Random(f"{seed} {name}")
        self._pause_s = PAUSE_S * slowdown
        self._tokens = (f"{name}/{number}." for number in itertools.count())
        self._is_ending = False
        self._stories: dict[str, str] = {}
        self._workers = [Tasks(self) for _ in range(PAIRS)]
        self._serving = 0
        self._is_over = False
        self._addresses: Sequence[str] = ()

    def start(self, nursery: trio.Nursery, addresses: Sequence[str]) -> None:
        self._addresses = addresses
        nursery.start_soon(self._log_to_file)
        for first, tasks in enumerate(self._workers):
            turned = [*addresses[first:], *addresses[:first]]
            self._serving += 1
            nursery.start_soon(self._serve, tasks, turned)
            self._start_client(nursery, turned[::-1])

    async def check(self, tell: Callable[[str], None]) -> None:
        """Wait for the jobs in progress, and read all endings again. `tell` gets the progress."""
        self._is_ending = True
        while self._stories:
            tell(f"{min(self._stories.values())} is lost or does not end")
            await trio.sleep(PAUSE_S)
        tell("the endings cannot be read again")
        for job, ending in self.endings.items():
            self._expect(job, await self._ending_of(job), [ending])
        listed = await self._surely(self._list_jobs)
        known = {job.id for job in self.endings}
        if len(set(listed)) < len(listed) or len(set(listed) - known) > self._unconfirmed:
            self._events.violation(f"a job is stored at two places, among {sorted(set(listed) - known)}")
        if missing := known - set(listed):
            self._events.violation(f"the job {min(missing)} is lost from its queue's list")
        if not known:
            self._events.violation("no job has ended")
        tell("the workers do not stop")
        self._is_over = True
        for tasks in self._workers:
            tasks.app.stop()
        while self._serving:  # noqa: ASYNC110 - there are several
            await trio.sleep(PAUSE_S)

    async def _log_to_file(self) -> None:
        logger = logging.getLogger("plait.worker")
        (handler,) = self._events.client_log("worker").handlers
        logger.addHandler(handler)
        try:
            await trio.sleep_forever()
        finally:
            logger.removeHandler(handler)

    async def _list_jobs(self) -> list[str]:
        async with self._access.judge(self._addresses) as client:
            queue = await client.queue(self.names[0], create=False)
            return [info.id for info in await queue.jobs(limit=1_000_000)]

    async def _serve(self, tasks: Tasks, addresses: Sequence[str]) -> None:
        async def serve() -> None:
            async with self._access.application(addresses, name="worker", deadline_s=DEADLINE_S) as client:
                await tasks.app.serve(client)

        while not self._is_over:
            await self._surely(serve)
        self._serving -= 1

    def _start_client(self, nursery: trio.Nursery, addresses: Sequence[str]) -> None:
        tasks = Tasks(self)
        connect = self._access.application(addresses, name="web", deadline_s=DEADLINE_S)
        tasks.app._link.arguments = connect._arguments  # a program would have these in its environment
        for _ in range(STORIES):
            nursery.start_soon(self._follow_stories, tasks)

    async def _follow_stories(self, tasks: Tasks) -> None:
        stories = [self._run, self._run, self._cancel_scheduled, self._cancel_running, self._run_batch]
        while not self._is_ending:
            story = self._random.choice(stories)
            token = next(self._tokens)
            self._stories[token] = f"{token} of {story.__name__}"
            try:
                await story(tasks, token)
            except PlaitError as error:  # only an enqueue is not repeated
                self._unconfirmed += 3 if story == self._run_batch else 1
                self._note(error)
            del self._stories[token]
            await trio.sleep(self._pause_s)

    async def _run(self, tasks: Tasks, token: str) -> None:
        kind = self._random.choice(("ok", "flaky", "fail"))
        job = await tasks.work.aenqueue(token, kind)
        await self._await_ending(job, token, "failed" if kind == "fail" else "done")

    async def _cancel_scheduled(self, tasks: Tasks, token: str) -> None:
        scheduled = tasks.work.using(delay_s=NEVER_S, unique=token)
        job = await scheduled.aenqueue(token, "ok")

        async def repeat() -> Job:
            self._unconfirmed += 1  # if it fails, it may still arrive after the cancel has freed the key
            duplicate = await scheduled.aenqueue(token, "fail")
            self._unconfirmed -= 1
            return duplicate

        repeated = await self._surely(repeat)
        self._expect(job, (await self._surely(repeated.ainfo)).id, [job.id])
        self._expect(job, (await self._surely(job.acancel)).status, ["cancelled"])
        await trio.sleep(self._pause_s)
        self._expect(job, (await self._ending_of(job), self.results[token]), [(("cancelled", None), [])])
        await self._surely(job.aretry)
        await self._await_ending(job, token, "done")

    async def _cancel_running(self, tasks: Tasks, token: str) -> None:
        job = await tasks.work.aenqueue(token, "slow")
        await trio.sleep(self._random.uniform(0, SLOW_S))
        self._expect(job, (await self._surely(job.ainfo)).progress, [None, token])
        info = await self._surely(job.acancel)
        await self._await_ending(job, token, *(("done", "cancelled") if info.is_cancelling else (info.status,)))

    async def _run_batch(self, tasks: Tasks, token: str) -> None:
        calls = [tasks.work.prepare(f"{token}{kind}", kind) for kind in ("slow", "fail")]
        batch = await tasks.collect.aenqueue_batch(calls)
        ending = self.endings[batch.callback] = await self._ending_of(batch.callback)
        self._expect(batch.callback, ending, [("done", ["done", "failed"])])
        await self._await_ending(batch.jobs[0], f"{token}slow", "done")
        await self._await_ending(batch.jobs[1], f"{token}fail", "failed")

    async def _await_ending(self, job: Job, token: str, *statuses: str) -> None:
        ending = self.endings[job] = await self._ending_of(job)
        possible = [("cancelled", None), ("failed", token), *(("done", each) for each in self.results[token])]
        self._expect(job, ending, [each for each in possible if each[0] in statuses])

    async def _ending_of(self, job: Job) -> tuple[str, object]:
        try:
            return "done", await self._surely(job.aresult)
        except plait.JobCancelled:
            return "cancelled", None
        except plait.JobFailed as failure:
            return failure.info.status, failure.info.error.rpartition(" ")[2]

    def _expect(self, job: Job, found: object, possible: list) -> None:
        if found not in possible:
            self._events.violation(f"the job {job.id} shows {found}, and not one of {possible}")

    async def _surely(self, step: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                return await step()
            except PlaitError as error:
                self._note(error)
            await trio.sleep(PAUSE_S)

    def _note(self, error: PlaitError) -> None:
        self._events.note("tasks", error.code, error.message)
        self._events.reached(f"told {error.code}")
        if isinstance(error, plait.NotFound):
            self._events.violation(f"a job is lost: {error}")
