"""Run `tests.compat.load` with the SDK of a release and with the current one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from subprocess import PIPE, Popen

from tests.compat.processes import CURRENT, TIMEOUT_S, Broker, Version


@contextmanager
def running_loads(release: Version, brokers: list[Broker]) -> Iterator[list[Popen[str]]]:
    addresses = ",".join(broker.address for broker in brokers)
    with ExitStack() as stack:
        loads = []
        for namespace, version in (("released", release), ("current", CURRENT)):
            load = version.spawn("tests.compat.load", addresses, namespace, stdin=PIPE, stdout=PIPE)
            loads.append(stack.enter_context(load))
            stack.callback(load.kill)
        yield loads


def wait_for_progress(loads: list[Popen[str]]) -> None:
    for load in loads:
        print(file=load.stdin, flush=True)
    assert all(load.stdout.readline() for load in loads), "a load program failed; see its standard error"


def finish(loads: list[Popen[str]]) -> None:
    """Let the programs check that nothing was lost, and exit."""
    for load in loads:
        load.stdin.close()
    assert [load.wait(TIMEOUT_S) for load in loads] == [0] * len(loads)
