"""Runs a worker in a thread of the test's own process, so that mocks and breakpoints reach its handlers."""

from __future__ import annotations

import threading
import time

import anyio

from plait.client.client import connect
from plait.worker.app import Worker
from plait.worker.service import ServiceSettings, plan_handlers

START_S = 60
POLL_S = 0.005
_SETTINGS = ServiceSettings(
    drain_timeout_s=5, processes=None, max_jobs_per_process=None, max_process_memory_bytes=None, has_pool=False
)


class WorkerThread:
    def __init__(self, app: Worker, address: str, namespace: str) -> None:
        """Raises SettingInvalid."""
        plan_handlers(app._registry, _SETTINGS)
        self._app = app
        self._connect = connect(address, namespace=namespace, name="plait worker")
        self._failure: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="plait worker", daemon=True)

    def start(self) -> None:
        """Return once the worker takes messages. Raises what has ended it instead."""
        self._thread.start()
        deadline_s = time.monotonic() + START_S
        while self._thread.is_alive() and (problems := self._app._health().not_ready):
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"The worker is not ready after {START_S} s: {'; '.join(problems)}")
            time.sleep(POLL_S)
        self._raise_failure()

    def stop(self) -> None:
        """Wait for the running handlers. Raises what has ended the worker earlier."""
        if self._thread.is_alive():
            self._app.stop()
            self._thread.join()
        self._raise_failure()

    def _raise_failure(self) -> None:
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def _run(self) -> None:
        async def serve() -> None:
            async with self._connect as client:
                await self._app._serve(client, _SETTINGS)

        try:
            anyio.run(serve)
        except BaseException as error:  # raised again in the test
            self._failure = error
