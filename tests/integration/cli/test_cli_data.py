"""The CLI publishes input unchanged and displays client-supplied text without interpreting it."""

from __future__ import annotations

import io
import json
import os
import pty
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from plait.blocking import connect
from plait.broker_process import BrokerProcess
from plait.cli.common.output import print_json, print_table
from plait.common.exit_codes import print_error
from tests.integration.cli.command_line import COMMAND_S, CommandLine, environment

TEXT = "[/b]:cat:\x1b[2J\n\x9b\u202eé"
ESCAPED = r"[/b]:cat:\x1b[2J\n\x9b\u202eé"


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield CommandLine(broker.address)


def run_on_terminal(cli: CommandLine, *arguments: str) -> str:
    reading, writing = pty.openpty()
    command = [sys.executable, "-m", "plait", *arguments]
    subprocess.run(
        command,
        stdout=writing,
        env=environment(PLAIT_SERVER=cli.server, COLUMNS="80"),
        timeout=COMMAND_S,
        check=True,
    )
    os.close(writing)
    output = b""
    with suppress(OSError):  # Linux reports the end of a pty as EIO
        while data := os.read(reading, 4096):
            output += data
    os.close(reading)
    return output.decode()


def test_ndjson_stops_at_an_unknown_field_or_a_bad_line(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        topic = client.topic("prices")
        lines = b'{"value": 0.10000000000000000001}\n{"value": 1.50}\n{"value":'
        report = cli.run("publish", "prices", "--ndjson", "--from", "-", given=lines + b"[" * 1_000_000, code=1)
        assert "line 3 is nested too deeply" in report
        report = cli.run("publish", "prices", "--ndjson", "--from", "-", given=b'{"value": 2, "kye": "a"}', code=1)
        assert "unknown field 'kye'" in report
        assert [message.value for message in topic.read(to_end=True)] == [b"0.10000000000000000001", b"1.50"]


def test_copy_through_json_keeps_repeated_and_absent_headers(cli: CommandLine) -> None:
    headers = [("a", b"1"), ("b", None), ("a", b"\xff"), ("c", b"")]
    with connect(cli.server) as client:
        client.topic("original").publish(TEXT.encode(), headers=headers)
        copy = client.topic("copy")
        cli.run(
            "publish", "copy", "--ndjson", "--from", "-", given=cli.run("consume", "original", "--json").encode()
        )
        assert not cli.aside
        assert [(each.value, each.header_items) for each in copy.read(to_end=True)] == [(TEXT.encode(), headers)]


def test_arguments_that_are_not_utf8_are_published_as_given(cli: CommandLine) -> None:
    text = os.fsdecode(b"caf\xe9")
    with connect(cli.server) as client:
        topic = client.topic("latin")
        cli.run("publish", "latin", text, "--key", text, "--header", f"a={text}")
        (message,) = topic.read(to_end=True)
    assert message.value == message.key == message.headers["a"] == b"caf\xe9"
    assert "not valid utf-8" in cli.run("topic", "describe", text, code=2)


def test_unusable_input_is_reported_with_its_line(cli: CommandLine, tmp_path: Path) -> None:
    with connect(cli.server) as client:
        client.topic("unusable")
    assert "line 1 cannot be read" in cli.run("publish", "unusable", "--from", str(tmp_path), code=1)
    assert "at line 2" in cli.run("publish", "unusable", "--from", "-", given=b"a\n" + bytes(2 << 20), code=1)


def test_consume_escapes_only_on_a_terminal(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        client.topic("control").publish(TEXT.encode())
    assert cli.run("consume", "control") == TEXT + "\n"
    assert run_on_terminal(cli, "consume", "control") == ESCAPED.replace(r"\n", "\r\n  ") + "\r\n"


def test_peek_lists_messages_that_are_too_wide_for_the_terminal(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        client.queue("wide").publish("v" * 60, key="k" * 60, timestamp_ms=0)
    lines = run_on_terminal(cli, "queue", "peek", "wide").splitlines()
    assert lines == ["0:0  1970-01-01T00:00:00.000Z  ready", f"  key: {'k' * 60}", f"  value: {'v' * 60}"]


def test_peek_shows_a_timestamp_that_is_no_date(cli: CommandLine) -> None:
    with connect(cli.server) as client:
        client.queue("future").publish(b"x", timestamp_ms=1 << 60)
    assert str(1 << 60) in cli.run("queue", "peek", "future")


def test_a_table_escapes_a_name_that_the_locale_lacks(monkeypatch):
    output = io.TextIOWrapper(io.BytesIO(), "ascii", write_through=True)
    monkeypatch.setattr(sys, "stdout", output)
    print_table([{"name": "café"}, {"name": "jobs"}], ["name"])
    assert output.buffer.getvalue().split() == [b"NAME", b"caf\\xe9", b"jobs"]


@pytest.mark.parametrize("terminal", [False, True])
def test_tables_errors_and_json_escape_text(
    terminal: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    monkeypatch.setenv("COLUMNS", "100")
    print_table([{"name": TEXT}], ["name"], title=TEXT)
    assert capsys.readouterr().out.count(ESCAPED) == 2
    print_error(TEXT)
    assert capsys.readouterr().err == f"plait: {ESCAPED}\n"
    print_json(TEXT)
    line = capsys.readouterr().out.rstrip()
    assert line.isprintable()
    assert json.loads(line) == TEXT
