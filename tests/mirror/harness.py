"""Runs `plait mirror` as an operator would, beside clients that keep working."""

import json
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import trio

from plait import connect
from plait.broker_process import BrokerProcess
from plait.tools.mirror.cluster import PlaitCluster
from plait.wire.mirror.operations import ReadGroups
from tests.chaos.boxes import free_ports
from tests.compare.install import ROOT
from tests.compare.processes import clean_environment
from tests.integration.kafka.broker import running

WAIT_S = 120
LISTENERS = ("native", "peer", "http", "kafka", "amqp", "redis", "sqs")
AWS = {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x", "AWS_EC2_METADATA_DISABLED": "true"}


def until(condition, explain=str):
    deadline_s = time.monotonic() + WAIT_S
    while not (result := condition()):
        assert time.monotonic() < deadline_s, explain()
        time.sleep(0.1)
    return result


@contextmanager
def working(client, *arguments):
    """Run `client(*arguments, stop)` in a thread during the block."""
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(client, *arguments, stop)
        try:
            yield
        finally:
            stop.set()
            done.result()


class Plait:
    """Clients use the last node. The mirror begins with the first."""

    def __init__(self, folder, count, flags):
        self.addresses = [
            {name: f"127.0.0.1:{port}" for name, port in zip(LISTENERS, free_ports(len(LISTENERS)), strict=True)}
            for _ in range(count)
        ]
        self.nodes = []
        for number, addresses in enumerate(self.addresses):
            own = [word for name, address in addresses.items() for word in (f"--{name}", address)]
            initial = ["--initial", self.all("peer")] if count > 1 else []
            (folder / str(number)).mkdir(parents=True)
            self.nodes.append(BrokerProcess(folder / str(number), [*own, *initial, *flags]))

    def all(self, listener):
        return ",".join(each[listener] for each in self.addresses)

    def address(self, listener):
        return self.addresses[-1][listener]

    def group_notes(self, name):
        """Return what a mirror has stored about the groups of a topic."""

        async def read():
            async with connect(self.address("native")) as client:
                cluster = PlaitCluster(client, self.address("native"), {})
                return await trio.to_thread.run_sync(cluster.run, ReadGroups([name]))

        return trio.run(read)[name]

    def kill_and_restart(self):
        for node in self.nodes[:-1]:
            node.kill()
            node.launch()
            node.wait_ready(WAIT_S)


@contextmanager
def running_plait(folder, count, *flags):
    plait = Plait(folder, count, flags)
    with running(*plait.nodes):
        yield plait


class Operator:
    """Mirrors the names that begin with `prefix`."""

    def __init__(self, folder, plait, url, prefix, *flags):
        self.environment = clean_environment() | AWS | {"PLAIT_SERVER": plait.all("native")}
        self.pattern = f"{prefix}*"
        self.arguments = [url, "--only", self.pattern, *flags]
        self._log = folder / "mirror.log"
        self._processes = []

    def run(self, *arguments, code=0):
        command = [sys.executable, "-m", "plait", *map(str, arguments)]
        done = subprocess.run(
            command, env=self.environment, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S
        )
        output = done.stdout + done.stderr
        assert code in (None, done.returncode) and "Traceback" not in output, output + self.log()  # noqa: PT018
        return done.stdout if "--json" in arguments else output

    def mirror(self, command, *flags, code=0):
        return self.run("mirror", command, *self.arguments, *flags, code=code)

    def dry_run(self, direction="from", code=0):
        return {
            each["name"]: each
            for each in json.loads(self.mirror(direction, "--dry-run", "--json", code=code))["names"]
        }

    def start(self, direction, *flags):
        self._command = [sys.executable, "-m", "plait", "mirror", direction, *self.arguments, *flags]
        return self._spawn()

    def _spawn(self):
        with self._log.open("a") as log:
            self._processes.append(
                subprocess.Popen(self._command, env=self.environment, cwd=ROOT, stdout=log, stderr=log)
            )
        return self._processes[-1]

    def kill(self):
        for process in self._processes:
            process.kill()
            process.wait()

    def kill_and_restart(self):
        self.kill()
        self._spawn()

    def _until_connected(self, logged):
        """A mirror exits if its first connection fails, so no broker may be killed before that."""
        self.until(lambda: re.search(r"^[1-9]\d* names?, ", self.log()[logged:], re.MULTILINE))

    def log(self):
        return self._log.read_text() if self._log.exists() else ""

    def status(self):
        return json.loads(self.run("mirror", "status", self.pattern, "--json", code=None) or "[]")

    def until(self, condition):
        def checked():
            assert self._processes[-1].poll() is None, self.log()
            return condition()

        return until(checked, self.log)

    def until_growth(self, count):
        before = count()
        self.until(lambda: count() > before)

    def catch_up(self):
        self.until(lambda: {each["lag"] for each in self.status() if each["state"] != "finished"} == {0})

    def finish(self, *flags):
        self.run("mirror", "finish", self.pattern, "--quiet-for", "500ms", *flags)
        assert self._processes[-1].wait(WAIT_S) == 0, self.log()

    def refusal(self):
        return self.run("mirror", "finish", self.pattern, "--quiet-for", "500ms", code=1)

    def kill_each(self, count, *brokers):
        """Kill the mirror twice and then each broker, while `count()` shows that messages keep arriving."""
        for victim in (self, self, *brokers):
            self.until_growth(count)
            victim.kill_and_restart()
            if victim is self:
                self._until_connected(logged=len(self.log()))
            time.sleep(0.5)  # for what was in flight
        time.sleep(2)  # for the mirror's report of the outage
        self.until(lambda: {each["state"] for each in self.status()} == {"following"})
        self.until_growth(count)

    def close(self):
        self.kill()
        assert "Traceback" not in self.log(), self.log()
