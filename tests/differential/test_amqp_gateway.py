"""Runs the same random pika program on the AMQP gateway and on RabbitMQ 4.2, and compares after every step.

It compares confirms, returns, reply codes, queue lengths, and each consumer's messages with their order,
redelivery flags, routes, properties and headers. PLAIT_HISTORIES sets the number of seeds.
"""

from __future__ import annotations

import shutil
import time
import warnings
from collections.abc import Iterator
from contextlib import closing
from itertools import count, takewhile
from operator import eq

import pytest

from tests.compare import brokers
from tests.compare.processes import Processes
from tests.differential.amqp_client import Client
from tests.differential.amqp_program import Program
from tests.differential.histories import HISTORIES
from tests.integration.amqp.broker import running_broker

pytestmark = pytest.mark.verify
AGREE_S = 3.0
"""How long the brokers may differ after a step."""
QUIET_S = (0.0, 0.1)
"""How long both must stay unchanged before the next step, by attempt. AMQP has no request that waits for acks and
dead letters to take effect, so a step can overtake them, and a history that differs is repeated more slowly.
"""
_runs = count()


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    """The ports of RabbitMQ and Plait."""
    if not shutil.which("micromamba"):
        pytest.skip("micromamba is needed to install RabbitMQ 4.2")
    folder = tmp_path_factory.mktemp("amqp")
    with Processes(folder / "rabbitmq") as processes, running_broker(folder) as plait:
        yield brokers.rabbitmq(processes, 1).ports["amqp"], plait.address[1]
        assert "Traceback" not in plait.log.read_text()


def differences(expected, actual, path: str = "") -> Iterator[str]:
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            yield from differences(expected.get(key), actual.get(key), f"{path}/{key}")
    elif expected != actual:
        same = sum(takewhile(bool, map(eq, expected, actual))) if isinstance(expected, list) and actual else 0
        shown = [each[same:] if same else each for each in (expected, actual)]
        yield f"{path}, after {same} equal items\n  RabbitMQ: {shown[0]}\n  Plait:    {shown[1]}"


def disagreement(program: Program, clients: list[Client], quiet_s: float) -> list[str]:
    """Wait until both clients have seen the same, and nothing more happens. Otherwise, describe the difference."""
    deadline_s, agreed, since_s = time.monotonic() + AGREE_S, None, 0.0
    while True:
        expected, actual = (client.observe() for client in clients)
        program.ready = expected["ready"]
        waiting = clients[0].unconfirmed or any(program.ready[queue] for queue in program.emptying)
        if expected != actual or waiting:
            if time.monotonic() > deadline_s:
                return list(differences(expected, actual)) or [f"both are stuck at {expected['ready']}"]
            agreed = None
            time.sleep(0.002)
        elif expected != agreed:
            agreed, since_s = expected, time.monotonic()
            time.sleep(quiet_s)
        elif time.monotonic() - since_s >= quiet_s:
            return []


def failed_history(ports: tuple[int, int], seed: int, quiet_s: float) -> list[str]:
    """Return the steps up to the first difference and a description of it, or nothing."""
    prefix, lines = f"{next(_runs)}-", []
    with closing(Client(ports[0], prefix)) as rabbitmq, closing(Client(ports[1], prefix)) as plait:
        program = Program(seed, rabbitmq)
        for name, *arguments in program:
            lines.append(f"{name} {arguments}")
            for client in (rabbitmq, plait):
                getattr(client, name)(*arguments)
            if name != "open" and (found := disagreement(program, [rabbitmq, plait], quiet_s)):
                return lines + found
    return []


@pytest.mark.parametrize("seed", range(HISTORIES or 20))
def test_outcomes_match_rabbitmq(ports, seed):
    for quiet_s in QUIET_S:
        if not (lines := failed_history(ports, seed, quiet_s)):
            return
        warnings.warn("\n".join([f"seed {seed} differed with {quiet_s} s of quiet", *lines]), stacklevel=1)
    pytest.fail("\n".join(lines), False)
