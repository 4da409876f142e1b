"""What test_backup.py shares with other tests."""

from __future__ import annotations

import re
from itertools import count
from urllib.request import urlopen

from plait.wire.backup.operations import Cluster
from tests.integration.amqp.broker import ROOT

FIXTURE = ROOT / "tests/compat/fixtures/backup-1"


def archiver_busy_s(http_address):
    with urlopen(f"http://{http_address}/metrics") as page:
        return float(re.search(r"plait_archiver_busy_seconds_total\{.*\} (\S+)", page.read().decode())[1])


def before_call(monkeypatch, owner, name, number, action):
    """Run `action` before call `number` of an async function."""
    original, calls = getattr(owner, name), count(1)

    async def wrapper(*arguments, **options):
        if next(calls) == number:
            action()
        return await original(*arguments, **options)

    monkeypatch.setattr(owner, name, wrapper)


def before_operation(monkeypatch, kind, number, action):
    """Run `action` before the command sends operation `number` of a kind."""
    original, calls = Cluster.run, count(1)

    async def run(self, operation):
        if isinstance(operation, kind) and next(calls) == number:
            action()
        return await original(self, operation)

    monkeypatch.setattr(Cluster, "run", run)
