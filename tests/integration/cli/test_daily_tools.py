"""`plait top`, `plait group list`, contexts and completion against a broker."""

import json
import os
import pty
import select
import subprocess
import sys

import pytest

import plait.blocking
from tests.integration.cli.command_line import COMMAND_S, CommandLine, environment


@pytest.fixture
def cli(plait_broker, tmp_path, monkeypatch):
    """Runs commands through a context, while PLAIT_SERVER names an address where nothing listens."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    server, namespace = os.environ["PLAIT_SERVER"], os.environ["PLAIT_NAMESPACE"]
    line = CommandLine("127.0.0.1:1")
    line.run("context", "add", "here", "--server", server, "--namespace", namespace)
    with plait.blocking.connect() as client:
        client.queue("jobs").publish_many([b"job"] * 3)
        client.topic("events").publish_many([b"event"] * 2)
    return lambda *arguments: line.run("--context", "here", *arguments)


@pytest.mark.verify
def test_top_and_group_list_show_backlog_and_lag(cli):
    cli("consume", "events", "--subscription", "billing", "--max", "1")
    found = json.loads(cli("top", "--json", "--interval", "300ms"))
    assert (found["totals"]["backlog"], found["totals"]["lag"]) == (3, 1)
    assert [each["code"] for each in found["rows"][0]["stuck"]] == ["no_consumers"]
    assert cli("group", "list").splitlines()[1].split() == ["billing", "0", "1", "no", "members", "events"]


def test_completion_asks_the_broker_of_the_context(cli):
    def complete(*words):
        return CommandLine("127.0.0.1:1").run("__complete", *words).splitlines()

    assert "here" in complete("--context", "h")
    cli("top", "--once", "--interval", "300ms")  # waits for figures that are newer than the queue
    assert "jobs" in complete("--context", "here", "queue", "pause", "j")


def test_top_runs_on_a_terminal_until_q(cli):
    main, terminal = pty.openpty()
    command = [sys.executable, "-m", "plait", "top", "--context", "here", "--interval", "200ms"]
    env = environment(TERM="xterm", COLUMNS="100", LINES="20")
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, env=env) as process:
        try:
            for awaited, key in ((b"no consumers", b"s"), (b"sort: in", b"q"), (b"\x1b[?1049l", b"")):
                seen = b""
                while awaited not in seen:
                    assert select.select([main], [], [], COMMAND_S)[0], seen
                    seen += os.read(main, 65_536)
                os.write(main, key)
            assert process.wait(COMMAND_S) == 0
        finally:
            process.kill()
            os.close(main)
            os.close(terminal)
