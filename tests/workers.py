"""`pytest --workers N`: collect the tests once, then run them in N forked processes.

pytest-xdist would collect them again in each worker, which costs too much for a suite of this size. A worker takes
a whole file, so that its tests share their fixtures. When no file is left, it takes half of another's tests.

The first worker takes its files from the end, where the unit tests are. Those seldom wait, so they use the CPU
time that the integration tests leave.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
import signal
import sys
import time
from collections import deque
from contextlib import suppress
from itertools import groupby
from multiprocessing.connection import Connection, wait
from warnings import WarningMessage

import pytest
from _pytest.unraisableexception import collect_unraisable

STOP_S = 30
"""How long an interrupted worker may take to tear down its fixtures."""

number, count = 0, 1
"""This worker's number, and the number of workers."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--workers", type=int, default=1, metavar="N", help="run the tests in N processes")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    global count
    count = max(1, session.config.getoption("--workers"))
    if count == 1 or session.testsfailed or session.config.option.collectonly:
        return None
    session.config._tmp_path_factory.getbasetemp()
    context, processes = multiprocessing.get_context("fork"), {}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        for each in range(count):
            ours, theirs = multiprocessing.Pipe()
            process = context.Process(target=Worker(session, theirs).run, args=(each, [*processes, ours]))
            process.start()
            theirs.close()
            processes[ours] = process
        Scheduler(session, processes).run()
    finally:
        _stop(list(processes.values()))
    return True


def _stop(processes: list[multiprocessing.Process]) -> None:
    """Interrupt the workers that still run, then kill the processes that they have left behind."""
    try:
        running = [each for each in processes if each.is_alive()]
        for process in running:
            os.kill(process.pid, signal.SIGINT)
        deadline_s = time.monotonic() + STOP_S
        while any(each.is_alive() for each in running) and time.monotonic() < deadline_s:
            time.sleep(0.01)
    finally:
        for process in processes:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)


class Scheduler:
    """Hands out the tests and passes their reports to pytest's reporters."""

    def __init__(self, session: pytest.Session, processes: dict[Connection, multiprocessing.Process]) -> None:
        self._session, self._processes = session, processes
        files = groupby(range(len(session.items)), lambda index: session.items[index].path)
        self._files = deque(deque(indexes) for _, indexes in files)
        self._reserved: dict[Connection, deque[int]] = {each: deque() for each in processes}
        self._sent: dict[Connection, deque[pytest.Item]] = {each: deque() for each in processes}

    def run(self) -> None:
        session, running = self._session, list(self._processes)
        for connection in running * 2:  # to tear down fixtures, a worker must know its next test
            self._send_next(connection)
        while running:
            # Not every exit closes the connection: a process that a test has forked can hold it open.
            ended = [each for each in running if not self._processes[each].is_alive()]
            ready = wait(running, timeout=1)
            for connection in {*ready, *ended}:
                if connection not in ready or not self._receive(connection):
                    running.remove(connection)
                    self._check_exit(connection)
        if session.shouldfail or session.shouldstop:
            raise session.Failed(session.shouldfail or session.shouldstop)

    def _send_next(self, connection: Connection) -> None:
        reserved = self._reserved[connection]
        if not reserved and self._files:
            is_first_worker = connection is next(iter(self._processes))
            reserved.extend(self._files.pop() if is_first_worker else self._files.popleft())
        elif not reserved:
            longest = max(self._reserved.values(), key=len)
            reserved.extendleft([longest.pop() for _ in range((len(longest) + 1) // 2)])
        is_stopping = self._session.shouldfail or self._session.shouldstop
        index = reserved.popleft() if reserved and not is_stopping else None
        if index is not None:
            self._sent[connection].append(self._session.items[index])
        with suppress(ConnectionError):  # `run` notices the exit
            connection.send(index)

    def _receive(self, connection: Connection) -> bool:
        """Report a finished test. Return False if the worker has ended."""
        try:
            reports, warnings = connection.recv()
        except (EOFError, ConnectionError):
            return False
        config, item = self._session.config, self._sent[connection].popleft()
        _report(item, [config.hook.pytest_report_from_serializable(config=config, data=each) for each in reports])
        for text, file, line in warnings:
            warning = WarningMessage(text, UserWarning, file, line)
            arguments = {"warning_message": warning, "when": "runtest", "nodeid": item.nodeid, "location": None}
            config.hook.pytest_warning_recorded.call_historic(kwargs=arguments)
        if self._sent[connection]:
            self._send_next(connection)
        return True

    def _check_exit(self, connection: Connection) -> None:
        process, unfinished = self._processes[connection], self._sent[connection]
        process.join()
        if process.exitcode or unfinished:
            self._session.shouldfail = problem = f"a worker exited with code {process.exitcode}"
            self._session.testsfailed += not unfinished
            for item in list(unfinished)[:1]:
                _report(item, [pytest.TestReport(item.nodeid, item.location, {}, "failed", problem, "call")])


def _report(item: pytest.Item, reports: list[pytest.TestReport]) -> None:
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


class Worker:
    """Runs the tests that the scheduler sends. It is a plugin of the forked process."""

    def __init__(self, session: pytest.Session, connection: Connection) -> None:
        self._session, self._connection = session, connection
        self._reports: list[dict] = []
        self._warnings: list[tuple[str, str, int]] = []

    def run(self, own_number: int, inherited: list[Connection]) -> None:
        global number
        number, config = own_number, self._session.config
        os.setsid()  # so that `_stop` finds its children
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with it ignored
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for connection in inherited:  # or this process would not notice the end of its parent
            connection.close()
        folders = config._tmp_path_factory
        folders._basetemp = folders.mktemp(f"worker-{number}", numbered=False)
        capture = config.pluginmanager.getplugin("capturemanager")
        capture.stop_global_capturing()  # its files are the parent's
        sys.stderr = os.fdopen(os.dup(2), "w", buffering=1)
        for descriptor in (1, 2):  # the parent reports, and librdkafka's threads also write between tests
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        capture.start_global_capturing()
        capture.suspend_global_capture()
        config.pluginmanager.register(self)
        self._warnings.clear()  # of the collection, which the parent reports
        try:
            self._run_tests()
        except (KeyboardInterrupt, EOFError, ConnectionError):
            self._session._setupstate.teardown_exact(None)
            sys.exit(1)
        gc.collect()
        collect_unraisable(config)  # as pytest does at its end

    def _run_tests(self) -> None:
        items, index = self._session.items, self._connection.recv()
        while index is not None:
            following = self._connection.recv()
            next_item = None if following is None else items[following]
            self._session.config.hook.pytest_runtest_protocol(item=items[index], nextitem=next_item)
            self._connection.send((self._reports, self._warnings))
            index, self._reports, self._warnings = following, [], []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        config = self._session.config
        self._reports.append(config.hook.pytest_report_to_serializable(config=config, report=report))

    def pytest_warning_recorded(self, warning_message: WarningMessage) -> None:
        text = f"{warning_message.category.__name__}: {warning_message.message}"
        self._warnings.append((text, warning_message.filename, warning_message.lineno))
