"""`pytest --workers N`: collect the tests once, then run them in N forked processes.

pytest-xdist would collect them again in each worker, which costs too much for a suite of this size. A worker takes
a whole file, so that its tests share their fixtures. When no file is left, it takes half of another's tests.
"""

from __future__ import annotations

import multiprocessing
import os
import sys
from collections import deque
from itertools import groupby
from multiprocessing.connection import Connection, wait
from warnings import WarningMessage

import pytest
from _pytest.runner import runtestprotocol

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
    for each in range(count):
        ours, theirs = multiprocessing.Pipe()
        processes[ours] = context.Process(target=Worker(session, theirs).run, args=(each, [*processes, ours]))
        processes[ours].start()
        theirs.close()
    try:
        Scheduler(session, processes).run()
    finally:
        for connection, process in processes.items():
            connection.close()
            process.join()
    return True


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
            for connection in wait(running):
                try:
                    self._report(connection, *connection.recv())
                except (EOFError, ConnectionError):
                    running.remove(connection)
                    self._check_exit(connection)
        if session.shouldfail or session.shouldstop:
            raise session.Failed(session.shouldfail or session.shouldstop)

    def _send_next(self, connection: Connection) -> None:
        reserved = self._reserved[connection]
        if not reserved and self._files:
            reserved.extend(self._files.popleft())
        elif not reserved:
            longest = max(self._reserved.values(), key=len)
            reserved.extendleft([longest.pop() for _ in range((len(longest) + 1) // 2)])
        index = reserved.popleft() if reserved and not self._session.shouldfail else None
        if index is not None:
            self._sent[connection].append(self._session.items[index])
        connection.send(index)

    def _report(self, connection: Connection, reports: list[dict], warnings: list[tuple[str, str, int]]) -> None:
        config, item = self._session.config, self._sent[connection].popleft()
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        for data in reports:
            item.ihook.pytest_runtest_logreport(
                report=config.hook.pytest_report_from_serializable(config=config, data=data)
            )
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        for text, file, line in warnings:
            warning = WarningMessage(text, UserWarning, file, line)
            arguments = {"warning_message": warning, "when": "runtest", "nodeid": item.nodeid, "location": None}
            config.hook.pytest_warning_recorded.call_historic(kwargs=arguments)
        if self._sent[connection]:
            self._send_next(connection)

    def _check_exit(self, connection: Connection) -> None:
        process, unfinished = self._processes[connection], self._sent[connection]
        process.join()
        if process.exitcode or unfinished:
            where = f" in {unfinished[0].nodeid}" if unfinished else ""
            self._session.testsfailed += 1
            self._session.shouldfail = f"a worker exited with code {process.exitcode}{where}"


class Worker:
    """Runs the tests that the scheduler sends. It is a plugin of the forked process."""

    def __init__(self, session: pytest.Session, connection: Connection) -> None:
        self._session, self._connection = session, connection
        self._reports: list[pytest.TestReport] = []
        self._warnings: list[tuple[str, str, int]] = []

    def run(self, own_number: int, inherited: list[Connection]) -> None:
        global number
        number, config = own_number, self._session.config
        for connection in inherited:  # or this process would not notice the end of its parent
            connection.close()
        folders = config._tmp_path_factory
        folders._basetemp = folders.mktemp(f"worker-{number}", numbered=False)
        capture = config.pluginmanager.getplugin("capturemanager")
        capture.stop_global_capturing()  # its files are the parent's
        sys.stderr = os.fdopen(os.dup(2), "w", buffering=1)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # librdkafka's threads also write between tests
        capture.start_global_capturing()
        capture.suspend_global_capture()
        config.pluginmanager.register(self)
        self._warnings.clear()  # of the collection, which the parent reports
        try:
            self._run_tests()
        finally:
            self._session._setupstate.teardown_exact(None)  # after Ctrl+C, this stops the brokers

    def _run_tests(self) -> None:
        config, items = self._session.config, self._session.items
        index = self._connection.recv()
        while index is not None:
            following = self._connection.recv()
            config.hook.pytest_runtest_protocol(
                item=items[index], nextitem=None if following is None else items[following]
            )
            reports = [
                config.hook.pytest_report_to_serializable(config=config, report=each) for each in self._reports
            ]
            self._connection.send((reports, self._warnings))
            index, self._warnings = following, []

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        self._reports = runtestprotocol(item, log=False, nextitem=nextitem)
        return True

    def pytest_warning_recorded(self, warning_message: WarningMessage) -> None:
        text = f"{warning_message.category.__name__}: {warning_message.message}"
        self._warnings.append((text, warning_message.filename, warning_message.lineno))
