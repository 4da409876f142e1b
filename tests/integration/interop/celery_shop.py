"""Runs the Celery application and its worker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from tests.integration.interop import celery_app

TIMEOUT_S = 90


class Shop:
    """The application's producer side, and control of its worker."""

    def __init__(self, folder: Path, urls: str, queue_type: str) -> None:
        self._done, self._log = folder / "done", folder / "worker.log"
        self._done.touch()
        self._arguments = (urls, queue_type, str(self._done))
        self.app = celery_app.create_app(*self._arguments)

    @contextmanager
    def worker(self, python=sys.executable):
        with self._log.open("w") as log:
            command = [python, "-P", celery_app.__file__, *self._arguments]
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        try:
            self.wait_until(lambda: " ready." in self._log.read_text())
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            self.app.close()

    def send(self, label, retries=0, **options):
        not_before_s = time.time() + options.get("countdown", 0) / 2  # delays in the broker are whole seconds
        self.app.tasks["record"].apply_async((label, retries, not_before_s), **options)
        return label

    def done(self):
        return self._done.read_text().splitlines()

    def wait_until(self, condition):
        deadline_s = time.monotonic() + TIMEOUT_S
        while not condition():
            assert time.monotonic() < deadline_s, f"done: {self.done()}\n{self._log.read_text()[-4000:]}"
            time.sleep(0.02)

    def assert_inspect_works(self):
        inspect = self.app.control.inspect(["worker@test"], timeout=5)
        self.wait_until(lambda: inspect.ping() == {"worker@test": {"ok": "pong"}})
        assert inspect.registered() == {"worker@test": ["add", "record"]}
