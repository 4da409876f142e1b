"""Collect descriptions, `--json` output and metrics from a broker that serves the saved data directory."""

from __future__ import annotations

import io
import json
import os
import re
import socket
import struct
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from unittest.mock import patch

import cbor2

from plait.cli.app import build, run
from tests.compat.processes import TIMEOUT_S, Broker, wait_until
from tests.compat.scenario import client_of

COMMANDS = """\
queue pending bounded
queue trace bounded 4
subscription pending events shared
subscription trace events shared 5
queue claim bounded --idle 1ms
queue create new
queue set new lease_ms=60s
queue resize new --partitions 2
publish new hello --key k --header h=v --priority 3
consume new --max 1
queue pause new
queue resume new
queue purge new --yes
queue delete new
queue describe new
queue redrive dead
queue list
topic create new
topic set new retention_ms=1d
topic resize new --partitions 2
subscription create new s
subscription seek new s beginning
subscription delete new s
topic delete new
topic list
transaction abort open
cluster set moves=9
cluster status
node activate 1"""

UNRELEASED_SETTINGS = {"max_transaction_timeout_ms"}
_app = cache(build)


def cli(address: str, namespace: str, command: str) -> dict:
    """Run a command with `--json` and return its exit code and the documents that it printed."""
    output, errors = io.TextIOWrapper(io.BytesIO(), write_through=True), io.StringIO()
    with open(os.devnull) as stdin, patch("sys.stdin", stdin), redirect_stdout(output), redirect_stderr(errors):
        code = run([*command.split(), "--json", "--server", address, "--namespace", namespace], _app)
    text = output.buffer.getvalue().decode() + (errors.getvalue() if code else "")
    assert all(line[:1] in ("[", "{") for line in text.splitlines()), f"`{command}` printed {text!r}"
    return {"exit": code, "output": [json.loads(line) for line in text.splitlines()]}


def stored_state(address: str, namespace: str) -> dict:
    """Read all state of a namespace without changing it."""
    commands = ["cluster settings", "subscription list events", "subscription peek events shared"]
    commands += ["group list", "group describe members", "queue redrive dead --status", "transaction list"]
    commands += [f"transaction describe {name}" for name in ("committed", "aborted", "open")]
    with client_of(address, namespace) as client:
        wait_until(lambda: not client.queue("leased", create=False).backlog().leased, "old leases to be released")
        state = {
            "cluster_id": client.cluster_status()["cluster_id"],
            "names": sorted(each.name for each in client.list()),
        }
        for each in client.list():
            commands.append(f"{each.kind} describe {each.name}")
            commands.append(f"queue peek {each.name}" if each.kind == "queue" else f"consume {each.name}")
        state["descriptions"] = {name: client.describe(name).details for name in ("jobs", "events")}
    state |= {command: cli(address, namespace, command) for command in commands}
    (settings,) = state["cluster settings"]["output"]
    settings[:] = [each for each in settings if each["name"] not in UNRELEASED_SETTINGS]
    state["consume resized"]["output"].sort(key=lambda message: message["partition"])  # they arrive in any order
    return state


def output_keys(broker: Broker) -> dict[str, list[str]]:
    """Return the keys of the outputs whose values vary from run to run. This changes the broker's state."""
    found = {path: key_paths(json.loads(broker.get(path))) for path in ("/", "/healthz", "/readyz")}
    found["ready file"] = key_paths(broker.ready())
    with (
        client_of(broker.address, "wal") as client,
        client.queue("bounded").consume() as consumer,
        client.topic("events").subscribe("shared", shared=True) as shared,
    ):
        _held = next(consumer), next(shared)
        for command in COMMANDS.splitlines():
            result = cli(broker.address, "wal", command)
            found[command] = [f"exit {result['exit']}", *key_paths(result["output"])]
    return found


def key_paths(value) -> list[str]:
    if isinstance(value, dict):
        return sorted([*value, *(f"{key}/{path}" for key in value for path in key_paths(value[key]))])
    return sorted({path for item in value for path in key_paths(item)}) if isinstance(value, list) else []


def metrics(broker: Broker) -> dict[str, list[str]]:
    """Map each metric to its type and its label values, except histogram buckets and versions."""
    page = broker.get("/metrics")
    found = {name: {kind} for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", page, re.M)}
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", page, re.M):
        found.get(name, set()).update(re.findall(r'\b(?!version|python)\w+="[^"]*"', labels))
    return {name: sorted(values) for name, values in found.items()}


def request(address: str, namespace: str, head: list, payload: bytes = b"") -> list:
    """Send one request of the native protocol without the SDK and return the fields of its OK response."""
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection, connection.makefile("rb") as stream:
        for fields, body in (([1, 1, 1, 1, "compat", namespace, {}], b""), (head, payload)):
            encoded = cbor2.dumps(fields)
            connection.sendall(struct.pack(">IH", 2 + len(encoded) + len(body), len(encoded)) + encoded + body)
            size, head_size = struct.unpack(">IH", stream.read(6))
            response = cbor2.loads(stream.read(size - 2)[:head_size])
    assert response[0] == 3, response
    return response[2:]
