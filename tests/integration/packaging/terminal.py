"""Runs a page's `console` block, and compares what the commands print with what the page shows.

A line that begins with `$ ` is a command, and the lines after it are its standard output and error.

- Spacing may differ, and `...` stands for any text in a line, or alone on a line for any lines.
- A time or a 16-digit id stands for any other, but for the same one throughout the block.
- A command must fail if the page shows an error of `plait`, and must succeed otherwise.
- A command with the comment `# keeps running` runs until the block ends.
- A YAML or TOML block before the session is saved under the file name that the text last mentioned.
- Each port on loopback is replaced by that of the test's broker, or else by a free one.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from plait.broker_process import PLAIT, BrokerProcess
from tests.integration.cli.command_line import COMMAND_S, environment
from tests.integration.clusters import free_port

SESSION = re.compile(r"^```console\n(.*?)^```", re.M | re.S)
STEP = re.compile(r"^\$ (?P<command>(?:.*\\\n)*.*)\n(?P<shown>(?:(?!\$ ).*\n)*)", re.M)
FILE_BLOCK = re.compile(r"^```(?P<suffix>yaml|toml)\n(?P<text>.*?)^```", re.M | re.S)
ADDRESS = re.compile(r"(?:127\.0\.0\.1|localhost):(\d+)")
ASSIGNMENT = re.compile(r"[A-Z_]+=.*")
TIME_OR_ID = r"\d{4}-\d\d-\d\dT[\d:.]+Z|\b[0-9a-f]{16}\b"
USUAL_PORTS = {"native": 4150, "http": 4152, "rabbitmq_api": 15672}
POLL_S = 0.05


@dataclass(frozen=True)
class Step:
    command: str
    shown: str

    @property
    def keeps_running(self) -> bool:
        return "# keeps running" in self.command

    @property
    def only_reads(self) -> bool:
        """Whether the command can be repeated until a metric, a count or a log has caught up."""
        program, *arguments = self.command.split()
        return program == "grep" or (program == "curl" and {"-X", "-d", "--json"}.isdisjoint(arguments))

    @property
    def fails(self) -> bool:
        return any(line.startswith("plait: ") for line in self.shown.splitlines())


class ShownOutput:
    """Compares the outputs of one block, and remembers what each of its times and ids stood for."""

    def __init__(self) -> None:
        self._actual: dict[str, str] = {}

    def matches(self, shown: str, printed: str) -> bool:
        new_values: list[str] = []
        pattern = "".join(self._line_pattern(line, new_values) for line in _lines(shown))
        found = re.fullmatch(pattern, "".join(f"{line}\n" for line in _lines(printed)))
        if found:
            self._actual.update(zip(new_values, found.groups(), strict=True))
        return found is not None

    def _line_pattern(self, line: str, new_values: list[str]) -> str:
        if line == "...":
            return r"(?:.*\n)*"
        pattern = ""
        for piece in re.split(rf"(\.\.\.|{TIME_OR_ID})", line):
            if piece == "...":
                pattern += ".*"
            elif re.fullmatch(TIME_OR_ID, piece) and piece not in self._actual:
                new_values.append(piece)
                pattern += f"({TIME_OR_ID})"
            else:
                pattern += re.escape(self._actual.get(piece, piece))
        return pattern + r"\n"


def _lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def files_in(introduction: str) -> Iterator[tuple[str, str]]:
    """Yield the name and text of each file that the start of a page shows."""
    for block in FILE_BLOCK.finditer(introduction):
        names = re.findall(rf"`([\w-]+\.{block['suffix']})`", introduction[: block.start()])
        yield names[-1], block["text"]


class Terminal:
    """A reader's shell in `folder`. Closing `cleanup` stops the commands that keep running."""

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder = folder
        self.cleanup = cleanup
        self.replacements: dict[str, str] = {}
        """Texts of the page, such as a host or a folder, and what the test has in their place."""
        self.variables = environment(PYTHONUNBUFFERED="1", COLUMNS="80", CURL_HOME=str(folder), no_proxy="*")
        self._addresses: dict[int, str] = defaultdict(lambda: f"127.0.0.1:{free_port()}")
        self._output = ShownOutput()
        (folder / ".curlrc").write_text("silent\nshow-error\n")  # as on a terminal, where curl shows no progress

    def connect(self, broker: BrokerProcess) -> None:
        """Let the usual ports stand for this broker's."""
        for listener, port in USUAL_PORTS.items():
            if listener in broker.ready:
                self._addresses[port] = broker.ready[listener]

    def run_first_session(self, page: str) -> None:
        session = SESSION.search(page)
        native, peer, http = self._addresses[4150], self._addresses[4151], self._addresses[4152]
        self.variables.update(PLAIT_SERVER=native, PLAIT_NATIVE=native, PLAIT_PEER=peer, PLAIT_HTTP=http)
        for name, text in files_in(page[: session.start()]):
            (self.folder / name).write_text(self._localize(text))
        steps = [Step(**found.groupdict()) for found in STEP.finditer(self._localize(session[1]))]
        assert any(step.shown.strip(".\n") for step in steps), "the example shows no outcome"
        for step in steps:
            self._run(step)

    def _localize(self, text: str) -> str:
        text = ADDRESS.sub(lambda found: self._addresses[int(found[1])], text)
        for shown, actual in self.replacements.items():
            text = text.replace(shown, actual)
        return text

    def _run(self, step: Step) -> None:
        words = shlex.split(step.command.replace("\\\n", "").removeprefix("export "), comments=True)
        assigned = {}
        while words and ASSIGNMENT.fullmatch(words[0]):
            name, _, value = words.pop(0).partition("=")
            assigned[name] = value
        if not words:
            self.variables |= assigned
            return
        if words[0] == "plait":
            arguments = [*PLAIT, *words[1:]]  # without a shell, so that the fork server starts it
        elif words[0] == "cd" or shutil.which(words[0]):
            arguments = ["bash", "-o", "pipefail", "-c", step.command]
        else:
            assert words[0] == "curl", f"{words[0]} is not a program"
            pytest.skip("curl is not installed")
        options = {"cwd": self.folder, "env": self.variables | assigned, "stdin": subprocess.DEVNULL}
        if step.keeps_running:
            self._start(step, arguments, options)
        else:
            self._complete(step, arguments, options)

    def _complete(self, step: Step, arguments: list[str], options: dict) -> None:
        deadline_s = time.monotonic() + COMMAND_S
        while True:
            done = subprocess.run(
                arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=COMMAND_S, **options
            )
            printed = done.stdout.decode()
            if (done.returncode != 0) == step.fails and self._output.matches(step.shown, printed):
                return
            can_retry = step.only_reads and time.monotonic() < deadline_s
            assert can_retry, _difference(step, printed, done.returncode)
            time.sleep(POLL_S)

    def _start(self, step: Step, arguments: list[str], options: dict) -> None:
        """Start a command, and wait until its output begins as shown."""
        log = self.folder / f"{os.urandom(4).hex()}.log"
        with log.open("wb") as file:
            process = subprocess.Popen(arguments, stdout=file, stderr=file, **options)
        self.cleanup.callback(_stop, process, log)
        deadline_s = time.monotonic() + COMMAND_S
        while not self._output.matches(f"{step.shown}...\n", printed := log.read_text(errors="replace")):
            can_wait = process.poll() is None and time.monotonic() < deadline_s
            assert can_wait, _difference(step, printed, process.returncode)
            time.sleep(POLL_S)


def _difference(step: Step, printed: str, code: int | None) -> str:
    return f"$ {step.command}\nThe page shows:\n{step.shown}\nIt printed, with the exit code {code}:\n{printed}"


def _stop(process: subprocess.Popen, log: Path) -> None:
    process.terminate()
    try:
        process.wait(COMMAND_S)
    finally:
        process.kill()
    assert "Traceback" not in log.read_text(), log.read_text()
