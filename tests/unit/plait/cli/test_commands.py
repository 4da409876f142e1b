"""The CLI without a broker: parsing, help, errors, exit codes and tables."""

from __future__ import annotations

import pytest

from plait.cli.app import move_global_flags
from plait.cli.common.output import LEFT, RIGHT, format_cell, plain_table
from plait.cli.main import main
from plait.common import exit_codes

COMMANDS = (
    ["topic", "create"],
    ["topic", "list"],
    ["topic", "describe"],
    ["topic", "set"],
    ["topic", "delete"],
    ["queue", "create"],
    ["queue", "list"],
    ["queue", "describe"],
    ["queue", "set"],
    ["queue", "pause"],
    ["queue", "resume"],
    ["queue", "delete"],
    ["queue", "peek"],
    ["queue", "pending"],
    ["queue", "trace"],
    ["subscription", "peek"],
    ["subscription", "pending"],
    ["subscription", "trace"],
    ["subscription", "claim"],
    ["cluster", "status"],
    ["publish"],
    ["consume"],
    ["bench"],
    ["bench", "cluster"],
)
NOBODY = "127.0.0.1:1"
"""An address where nothing listens."""


@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_every_command_has_help(command: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*command, "--help"]) == exit_codes.DONE
    assert "Usage: plait " + " ".join(command) in capsys.readouterr().out


def test_serve_fast_path_has_help(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["serve", "--help"]) == exit_codes.DONE
    assert "--native HOST:PORT" in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    [
        ["pblish"],
        ["topic", "create"],
        ["topic", "create", "x", "--partitons", "3"],
        ["topic", "create", "x", "--retention", "soon"],
        ["queue", "create", "x", "--overflow", "explode"],
        ["queue", "create", "x", "--setting", "lease_ms"],
        ["queue", "peek", "x", "--state", "acked"],
        ["queue", "peek", "x", "--since", "yesterday"],
        ["queue", "set", "x"],
        ["queue", "set", "x", "lease_ms"],
        ["queue", "set", "x", "max_backlog_bytes=much"],
        ["publish", "x"],
        ["publish", "x", "message", "--from", "-"],
        ["publish", "x", "message", "--ndjson"],
        ["publish", "x", "--from", "-", "--ndjson", "--delay", "1h"],
        ["publish", "x", "message", "--deliver-at", "tomorrow"],
        ["publish", "x", "message", "--header", "nothing"],
        ["publish", "x", "--from", "/nowhere/at/all"],
        ["queue", "create", "x", "--lease", "5s", "--setting", "lease_ms=6s"],
        ["queue", "redrive", "x", "--status", "--stop"],
        ["queue", "redrive", "x", "--status", "--to", "y"],
        ["consume", "x", "--subscription", "s", "--ephemeral"],
        ["consume", "x", "--max", "0"],
        ["consume", "x", "--from", "yesterday"],
        ["serve", "--natve", "x"],
        ["serve", "--native", "nowhere"],
    ],
    ids=" ".join,
)
def test_usage_error_exits_2(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(arguments) == exit_codes.USAGE
    assert capsys.readouterr().err.strip()


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["quue", "list"], 'unknown command "quue". Did you mean "queue"?'),
        (
            ["publish", "jobs", "hello", "world"],
            "unexpected argument 'world'; quote values that contain spaces",
        ),
        (["publish"], "TARGET requires an argument; see --help"),
    ],
)
def test_error_is_one_line(arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(arguments) == exit_codes.USAGE
    said = capsys.readouterr()
    assert said.out == ""
    assert said.err.startswith("plait: ")
    assert (told in said.err, said.err.count("\n")) == (True, 1)


def test_timeout_exits_4(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["topic", "list", "--server", NOBODY, "--timeout", "0.1"]) == exit_codes.TIMED_OUT
    assert f"no broker answered at {NOBODY} within 0.1 s" in capsys.readouterr().err


def test_unreachable_broker_exits_3(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["topic", "list", "--server", NOBODY, "--timeout", "30"]) == exit_codes.UNREACHABLE
    assert NOBODY in capsys.readouterr().err


def test_errors_are_json_for_programs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--server", NOBODY, "--json", "queue", "list"]) == exit_codes.UNREACHABLE
    assert capsys.readouterr().err.startswith('{"error":"unavailable"')


@pytest.mark.parametrize(
    ("given", "wanted"),
    [
        ("topic list", "topic list"),
        ("--json topic list", "topic list --json"),
        ("--server a:1 --json queue list --x", "queue list --x --server a:1 --json"),
        ("--server=a:1 publish q -- --json", "publish q --server=a:1 -- --json"),
        ("--server", "--server"),
    ],
)
def test_global_flags_may_precede_the_command(given: str, wanted: str) -> None:
    assert " ".join(move_global_flags(given.split())) == wanted


def test_columns_line_up() -> None:
    table = plain_table([["orders", "7"], ["a", "1,000"]], ["name", "records"], [LEFT, RIGHT], "")
    assert table == "NAME    RECORDS\norders        7\na         1,000\n"


@pytest.mark.parametrize(
    ("value", "text"), [(None, "-"), (True, "yes"), (1234567, "1,234,567"), (1.5, "1.50"), ("x", "x")]
)
def test_values_are_human_readable(value: object, text: str) -> None:
    assert format_cell(value) == text
