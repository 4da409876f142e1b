"""Nodes that start from the shipped secrets script and configuration file, and their operator's commands."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import trio
import yaml

from node.raft_groups.kept_entries import MAY_BE_CONFIRMED
from plait.broker_process import environment
from plait.common.exit_codes import UNREACHABLE
from tests.chaos.boxes import Box, BoxFailed, until
from tests.chaos.fleet import ASK_S, Fleet
from tests.chaos.production import client_errors
from tests.chaos.production.logins import Logins, replace_file
from tests.integration.brokers import ROOT

HOST = "127.0.0.1"
ARCHIVE_INTERVAL = "5s"
CA_KEYS = ("ca.key", "peer-ca.key")
"""These stay on the operator's machine."""
RETRY_S = 0.5
SETTLE_S = 30.0
"""For the status to be free of warnings once a procedure is complete."""


def make_secrets(folder: Path) -> None:
    subprocess.run([ROOT / "deploy/make-secrets", folder, HOST], check=True, capture_output=True)


class ProductionFleet(Fleet):
    access: Logins

    def __init__(self, folder: Path, *arguments) -> None:
        super().__init__(folder, *arguments)
        self.has_racks = True
        self.secrets = folder / "secrets"
        self.next_secrets = folder / "next-secrets"
        """Has the client CA that will replace the current one."""
        self.may_replace_client_ca = False
        self._archive = f"file://{folder}/archive"
        self._key_id = ""
        (folder / "archive").mkdir()
        make_secrets(self.secrets)
        self.access = Logins(self.secrets, lambda error: client_errors.on_kafka_error(self.events, error))
        self.prepare_client_ca()
        self.events.is_final_error = client_errors.is_final
        for box in self.boxes:
            self.install(box)

    def prepare_client_ca(self) -> None:
        """Let clients trust the next CA too. Those that are running have read the file already."""
        shutil.rmtree(self.next_secrets, ignore_errors=True)
        make_secrets(self.next_secrets)
        both = "".join((folder / "ca.pem").read_text() for folder in (self.secrets, self.next_secrets))
        replace_file(self.access.ca_file, both)
        self.may_replace_client_ca = False

    def begin_round(self) -> None:
        self.may_replace_client_ca = True

    def etc(self, box: Box) -> Path:
        return box.folder / "etc"

    def install(self, box: Box) -> None:
        """Do step 3 of the checklist. `Box` gives the addresses and the data directory as flags."""
        etc = self.etc(box)
        shutil.copytree(self.secrets, etc, ignore=shutil.ignore_patterns(*CA_KEYS), dirs_exist_ok=True)
        text = (ROOT / "deploy/systemd/plait-secure.toml").read_text()
        text = text.replace("#archive", "archive").replace("s3://BUCKET/PREFIX", self._archive)
        (etc / "plait.toml").write_text(text.replace("/etc/plait", str(etc)))

    def flags(self, box: Box) -> list[str]:
        own = ["--config", str(self.etc(box) / "plait.toml"), "--archive-interval", ARCHIVE_INTERVAL]
        return [*own, *super().flags(box)]

    async def start(self, nursery: trio.Nursery) -> None:
        await super().start(nursery)
        definitions = self.secrets.parent / "definitions.yaml"
        definitions.write_text(yaml.safe_dump(self.access.definitions()))
        await self.command("apply", str(definitions))
        await self.new_access_key()

    async def command(self, *words: str, stdin: str = "") -> str:
        """Run `plait` as the administrator, and again after the exit codes that mean "try again"."""
        variables = {
            "PLAIT_SERVER": f"plaits://{','.join(self.addresses)}",
            "PLAIT_TLS_CA": str(self.access.ca_file),
            "PLAIT_USER": "admin",
            "PLAIT_PASSWORD_FILE": str(self.access.password_file("admin")),
        }
        self.events.note("command", *words)
        said = "no answer"
        with trio.move_on_after(ASK_S):
            while True:
                done = await trio.run_process(
                    [sys.executable, "-m", "plait", *words],
                    stdin=stdin.encode(),
                    env=environment(variables),
                    capture_stdout=True,
                    capture_stderr=True,
                    check=False,
                )
                if done.returncode == 0:
                    return done.stdout.decode()
                said = done.stderr.decode()
                if done.returncode != UNREACHABLE:
                    break
                self.events.reached("a command was repeated")
                await trio.sleep(RETRY_S)
        raise BoxFailed(f"`plait {' '.join(words)}` has failed: {said}")

    async def new_access_key(self) -> str:
        """Give the SQS clients a new key, and return the id of their old one."""
        lines = (await self.command("user", "key", "create", "sqs")).splitlines()
        variables = dict(line.split("=", 1) for line in lines)
        old_id, self._key_id = self._key_id, variables["AWS_ACCESS_KEY_ID"]
        self.access.give_access_key(self._key_id, variables["AWS_SECRET_ACCESS_KEY"])
        return old_id

    async def distribute(self, *names: str) -> None:
        """Copy certificate files to every machine, and wait until each running node has loaded them."""
        for box in self.boxes:
            loads = box.log_count("certificate loaded")
            for name in names:
                shutil.copy(self.secrets / name, self.etc(box) / name)
            if box.in_fleet:
                with trio.move_on_after(SETTLE_S) as limit:
                    await until(
                        lambda box=box, loads=loads: box.log_count("certificate loaded") >= loads + box.shards
                    )
                if limit.cancelled_caught:
                    raise BoxFailed(f"{box} does not load {names}: {box.said()}")

    async def check_status(self, after: str) -> None:
        """A cluster that is set up as the manual says must look healthy."""
        # The status rightly asks for a lost node's removal once a new node has its address.
        while self.lost_ids:
            await self.command("node", "remove", str(self.lost_ids.pop()), "--wait")
        with trio.move_on_after(SETTLE_S):
            while problems := await self._problems():
                self.events.note("status", problems)
                await trio.sleep(RETRY_S)
            return
        self.events.violation(f"the status still has a set-up problem after {after}")

    async def _problems(self) -> list[dict[str, Any]]:
        """Leave out the unconfirmed entries that are kept after several kills. The loads check for losses."""
        status = await self.ask(lambda client: client.cluster_status())
        return [problem for problem in status["setup_problems"] if problem["cause"] != MAY_BE_CONFIRMED]

    async def check_at_end(self) -> None:
        await self.check_status("the last round")
        key = "--key-file", str(self.secrets / "archive-key")
        checkpoints = json.loads(await self.command("backup", "--list", self._archive, *key, "--json"))
        await self.command("restore", "--check", self._archive, *key)
        self.events.say(f"the encrypted archive has {len(checkpoints)} checkpoints, and its last is whole")
