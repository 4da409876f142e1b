"""An application in a folder, with real worker processes."""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path
from textwrap import dedent

from plait.common.child_process import kill_and_reap
from tests.integration.brokers import ROOT, page

HANG_S = 60
PRELUDE = """
import asyncio, json, os, pathlib, signal, subprocess, sys, threading, time
import plait, plait.blocking

app = plait.Worker()

def report(*event):
    with open("events", "a") as events:
        events.write(json.dumps(event) + "\\n")

def wait_for(file):
    while not os.path.exists(file):
        time.sleep(0.01)
"""


def until(condition):
    """Return the first true value of `condition()`."""
    deadline_s = time.monotonic() + HANG_S
    while not (value := condition()):
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
    return value


def is_running(pid):
    """A zombie has ended."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


class Project:
    def __init__(self, folder, client, address, namespace):
        self.folder = folder
        self.client = client
        self.variables = {"PYTHONPATH": str(ROOT), "PLAIT_SERVER": address, "PLAIT_NAMESPACE": namespace}
        self._processes = []
        self.touch("events")
        self.touch("log")

    def write(self, source):
        (self.folder / "tasks.py").write_text(PRELUDE + dedent(source))

    def touch(self, name):
        (self.folder / name).touch()

    def start(self, *flags, **variables):
        return self.python("-P", "-m", "plait", "worker", "tasks:app", *flags, **variables)

    def python(self, *arguments, **variables):
        """Start a process in a process group of its own."""
        with (self.folder / "log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.folder,
                env=os.environ | self.variables | variables,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        self._processes.append(process)
        return process

    def close(self):
        for process in self._processes:
            kill_and_reap(process)

    @property
    def log(self):
        return (self.folder / "log").read_text(errors="replace")

    def wait_for_log(self, text, times=1):
        until(lambda: self.log.count(text) >= times)

    def all_events(self):
        *lines, _ = (self.folder / "events").read_text().split("\n")  # the last line may be incomplete
        return list(map(json.loads, lines))

    def events(self, name, at_least=0):
        """Wait for events of this name, and return the value of each, or its values if it has several."""

        def found():
            return [rest[0] if len(rest) == 1 else rest for first, *rest in self.all_events() if first == name]

        until(lambda: len(found()) >= at_least)
        return found()

    def publish(self, *values, queue="jobs"):
        self.client.queue(queue).publish_many(values)

    def wait_until_empty(self, queue="jobs"):
        jobs = self.client.queue(queue)
        until(lambda: not jobs.backlog().records)

    def dead_letters(self, count, queue="jobs"):
        """Wait for dead letters, and return their errors by payload."""
        dead = self.client.queue(f"{queue}.dead")
        until(lambda: dead.backlog().records >= count)
        return {each.text: each.dead_letter_error for each in dead.peek()}

    def get(self, path):
        """Return the status and body of a page of the latest worker with --http."""
        *_, address = until(lambda: re.findall(r"/metrics on (http://\S+)", self.log))
        return page(address + path)
