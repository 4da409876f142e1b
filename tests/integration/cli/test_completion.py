"""Presses Tab in real shells."""

import os
import pty
import select
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.cli.command_line import COMMAND_S, CommandLine, environment

SHELLS = {
    "bash": (["--norc"], ""),
    "zsh": (["-f"], "bindkey -e; autoload compinit; compinit -u -D; "),
    "fish": (["--private"], ""),
}
COMPLETED = {
    "--server {server} que": "queue",
    "--server={server} que": "queue",
    "--server {server} --na": "--namespace",
    "--server {server} queue pau": "pause",
    "--server {server} queue pause j": "jobs",
    "--server={server} queue pause orders:": "orders:eu",
    "queue pause --server {server} j": "jobs",
    "queue pause --server={server} j": "jobs",
    "queue pause --server plait://{server} --json j": "jobs",
    "topic describe --server {server} ": "worker",
    "--context h": "here",
    "--json --context here consume orders:e": "orders:eu",
    "--context here consume tw": "two words",
    "--context here consume two\\ w": "two words",
    "--context here consume 'two w": "two words",
    "--server $BROKER queue pause j": "jobs",
    "--context here consume od": "odd$(echo)*",
    "--context here consume worker --subscription b": "billing",
    "--context here queue create new --dead-letter=j": "--dead-letter=jobs",
    "serve --log-format js": "json",
    "publish jobs --from scr": "script",
    "context add new --password-file=scr": "--password-file=script",
    "import rabbitmq scr": "script",
}
"""The last argument after Tab, by what was typed."""


def last_arguments(shell, lines, folder):
    flags, setup = SHELLS[shell]
    (folder / "last").write_text('#!/bin/sh\nfor last; do :; done\necho "$last" >>found\necho finished\n')
    (folder / "last").chmod(0o755)
    (folder / "fish/generated_completions").mkdir(parents=True)  # or fish indexes all manual pages
    env = environment(PLAIT_SERVER="127.0.0.1:1", PLAIT_NAMESPACE=os.environ["PLAIT_NAMESPACE"], TERM="dumb")
    env |= {"PATH": f"{Path(sys.executable).parent}:{env['PATH']}", "HISTFILE": "", "XDG_DATA_HOME": str(folder)}
    main, terminal = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), terminal)
    with subprocess.Popen(["setsid", "--ctty", shell, *flags, "-i"], env=env, cwd=folder, **streams) as process:
        try:
            # Ctrl-A goes to the start of the line
            for keys in (f"{setup}source ./script; ./last", *(f"plait {each}\t\x01./last " for each in lines)):
                os.write(main, f"{keys}\n".encode())
                seen = b""
                while b"finished" not in seen:
                    assert select.select([main], [], [], COMMAND_S)[0], seen
                    seen += os.read(main, 65_536)
        finally:
            process.kill()
            os.close(main)
            os.close(terminal)
    return (folder / "found").read_text().splitlines()[1:]


@pytest.mark.parametrize(
    ("shell", "line", "expected"),
    [
        ("bash", "plait --server=a:1 queue pau", "se\n"),
        ("zsh", "plait serve --log-format='js", "--log-format=json\n"),
        ("fish", "plait --json topi", "topic\tManage topics.\n"),
    ],
)
def test_each_shell_gets_its_own_form_of_a_candidate(shell, line, expected):
    assert CommandLine("127.0.0.1:1").run("completion", shell, f"--line={line}") == expected


@pytest.mark.verify
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_commands_flags_names_and_files(shell, plait_broker, tmp_path, monkeypatch):
    if not shutil.which(shell):
        pytest.skip(f"run scripts/servers {shell}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with plait_broker.connect_blocking() as client:
        for name in ("jobs", "orders:eu", "two words", "odd$(echo)*"):
            client.queue(name)
        client.topic("worker").publish("named like a command")
    monkeypatch.setenv("BROKER", plait_broker.address)
    cli = CommandLine("127.0.0.1:1").run
    cli("context", "add", "here", "--server", plait_broker.address, "--namespace", plait_broker.namespace)
    cli("--context", "here", "consume", "worker", "--subscription", "billing", "--max", "1")
    cli("--context", "here", "top", "--once", "--interval", "300ms")  # waits for figures that are newer than those
    (tmp_path / "script").write_text(cli("completion", shell))
    found = last_arguments(shell, [each.format(server=plait_broker.address) for each in COMPLETED], tmp_path)
    assert dict(zip(COMPLETED, found, strict=True)) == COMPLETED
