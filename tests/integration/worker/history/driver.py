"""Carries a plan out, and records what happens."""

import os
import signal
import time

import msgspec

import plait
from tests.integration.brokers import NODES
from tests.integration.worker.history.oracle import Fault, Record, calls_of, most_at_once
from tests.integration.worker.history.plan import PROCESSES
from tests.integration.worker.project import HANG_S, until

APPLICATION = "tests.integration.worker.history.application:app"
CRASHED = 9


class Driver:
    def __init__(self, plan, project, brokers):
        self.record = Record()
        self._plan, self._project, self._brokers = plan, project, brokers
        self._random = plan.random
        self._workers = {}  # the running processes, by number

    def run(self):
        plan, client = self._plan, self._project.client
        for handler in plan.handlers:
            if handler.is_subscription:
                client.topic(handler.name, partitions=handler.partitions).create_subscription("workers")
            else:
                client.queue(handler.name, partitions=handler.partitions)
        for _ in range(plan.workers):
            self._start_worker()
        for fault in plan.faults:
            self._publish_and_await_start()
            time.sleep(self._random.uniform(0, 0.2))
            self._inject(fault)
        self._wait(lambda: not any(map(self._backlog, plan.handlers)))
        for handler in plan.handlers:
            self._fill_all_slots(handler)
        for number in list(self._workers):
            self._stop_worker(number, "terminate")
        self._collect()

    def _publish_and_await_start(self):
        first = len(self._plan.jobs)
        for handler in self._plan.handlers:
            before = self._plan.instant_jobs(handler)
            jobs = [self._plan.job(handler) for _ in range(self._random.randint(3, 12))]
            self._publish(handler, [*before, *jobs, *self._plan.instant_jobs(handler)])
        self._wait(lambda: any(each["job"] >= first for each in self._project.all_events()))

    def _publish(self, handler, jobs):
        client = self._project.client
        target = client.topic(handler.name) if handler.is_subscription else client.queue(handler.name)
        key = self._random.randbytes(2)  # so that they all go to one partition
        target.publish_many([plait.Message(job, key=key) for job in jobs])

    def _backlog(self, handler):
        client = self._project.client
        if handler.is_subscription:
            return client.topic(handler.name).subscriptions()[0]["backlog_records"]
        return client.queue(handler.name).backlog().records

    def _fill_all_slots(self, handler):
        """Return once as many jobs have run at once as the workers have slots, with no job to spare."""
        slots = sum(self.record.deployments[number].concurrency[handler.name] for number in self._workers)
        first = len(self._plan.jobs)

        def were_full():
            if self._backlog(handler):
                return False
            probes = [call for call in calls_of(self._project.all_events()) if call.job >= first]
            if most_at_once(probes) >= slots:
                return True
            # The last ones may have met a worker that was still starting, or had a stuck thread.
            self._publish(handler, [self._plan.probe(handler) for _ in range(slots)])
            return False

        self._wait(were_full)

    def _inject(self, fault):
        number = self._random.choice(sorted(self._workers))
        node = self._random.choice(NODES)
        if fault == "deploy":
            old = list(self._workers)
            for number in old:
                self._start_worker()
                self._stop_worker(number, "terminate")
        elif fault == "pause":
            start_s = time.monotonic()
            self._workers[number].send_signal(signal.SIGSTOP)
            time.sleep(self._random.uniform(0, 0.8))
            self._workers[number].send_signal(signal.SIGCONT)
            self.record.pauses.append(Fault(start_s, time.monotonic(), number))
        elif fault == "restart node":
            self._brokers.nodes[node].stop()
            self._start_node(node)
        elif fault == "kill node":
            start_s = time.monotonic()
            self._brokers.kill(node)
            self._start_node(node)
            for handler in self._plan.handlers:  # these wait for the elections
                self._backlog(handler)
            self.record.faults.append(Fault(start_s, time.monotonic(), None))
        else:
            self._stop_worker(number, fault)
            self._start_worker()

    def _start_node(self, node):
        self._brokers.spawn(node)
        self._brokers.nodes[node].wait_ready()

    def _start_worker(self):
        number, deployment = len(self.record.deployments), self._plan.deployment()
        flags = [f"--backend={deployment.backend}", f"--drain-timeout={'50s' if deployment.drains else '50ms'}"]
        if any(each.runs_in == "process" for each in deployment.handlers):
            flags += [f"--processes={PROCESSES}", f"--max-jobs-per-process={deployment.max_jobs_per_process}"]
        variables = {"WORKER": str(number), "DEPLOYMENT": msgspec.json.encode(deployment).decode()}
        self._workers[number] = self._project.python(
            "-P", "-m", "plait", "worker", APPLICATION, *flags, **variables
        )
        self.record.deployments.append(deployment)

    def _stop_worker(self, number, how):
        process, start_s = self._workers.pop(number), time.monotonic()
        self.record.stopped_s[number] = start_s
        if how == "interrupt group" and process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
        else:
            process.send_signal(signal.SIGKILL if how == "kill" else signal.SIGTERM)
        if how == "signal twice":
            process.send_signal(signal.SIGINT)
        code = process.wait(HANG_S)
        is_killed = how in ("kill", "signal twice")
        has_started = any(each["worker"] == number for each in self._project.all_events())
        assert is_killed or code in (0, CRASHED) or not has_started, f"worker {number} exited with code {code}"
        if code == CRASHED:
            self._note_crash(number)  # maybe by a thread that has outlasted the drain
        if is_killed or not self.record.deployments[number].drains:
            may_blame = is_killed and code != CRASHED
            self.record.faults.append(Fault(start_s, time.monotonic(), number, may_blame))

    def _note_crash(self, number):
        events = self._project.all_events()
        crashed_s = min(
            each["time_s"] for each in events if each["worker"] == number and each.get("step") == "crash"
        )
        self.record.faults.append(Fault(crashed_s, time.monotonic(), number, is_crash=True))

    def _wait(self, condition):
        """Meanwhile, replace the workers that a job has crashed."""

        def is_met():
            for number, process in list(self._workers.items()):
                if process.poll() is not None:
                    assert process.returncode == CRASHED, f"worker {number} exited with code {process.returncode}"
                    del self._workers[number]
                    self._note_crash(number)
                    self._start_worker()
            time.sleep(0.04)
            return condition()

        until(is_met)

    def _collect(self):
        client = self._project.client
        self.record.events = self._project.all_events()
        for handler in self._plan.handlers:
            dead = client.queue(f"{handler.name}.dead")
            client.delete(handler.name)  # which first moves its last dead letters
            self.record.dead_letters += [(each.json()["id"], each.dead_letter_error) for each in dead.peek(1_000)]
            client.delete(dead.name)
