"""A PostgreSQL server of a test's own, on loopback."""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

import psycopg

from tests.integration.clusters import free_port

START_S = 60


def programs():
    """Return the folder of the server's programs, or None if they are not installed."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb")) or [shutil.which("initdb")]
    return found[-1] and Path(found[-1]).resolve().parent


class Postgres:
    def __init__(self, *settings):
        self._user = "nobody" if os.getuid() == 0 else None  # the server refuses to run as root
        self._folder = Path(tempfile.mkdtemp(prefix="plait-postgres-"))
        self._settings = ["listen_addresses=127.0.0.1", "unix_socket_directories=", *settings]
        self._port = free_port()
        self._names = (f"test_{number}" for number in itertools.count())
        self._process = None

    def __enter__(self):
        if self._user:
            shutil.chown(self._folder, self._user)
        initdb = [
            programs() / "initdb",
            "--auth=trust",
            "--username=plait",
            "--no-sync",
            "--encoding=UTF8",
            "data",
        ]
        subprocess.run(initdb, cwd=self._folder, user=self._user, check=True, stdout=subprocess.DEVNULL)
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self._folder)

    def start(self):
        flags = [f"--{setting}" for setting in (*self._settings, f"port={self._port}")]
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [programs() / "postgres", "-D", "data", *flags], cwd=self._folder, user=self._user, stderr=log
            )
        deadline_s = time.monotonic() + START_S
        while True:
            try:
                return self._connect().close()
            except psycopg.OperationalError:
                is_starting = self._process.poll() is None and time.monotonic() < deadline_s
                assert is_starting, (self._folder / "log").read_text()
                time.sleep(0.02)

    def kill(self):
        """Stop at once and without a checkpoint, so that the next start recovers as after a crash."""
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(START_S)

    def new_database(self):
        """Return its URL for SQLAlchemy."""
        name = next(self._names)
        with self._connect() as connection:
            connection.execute(f"CREATE DATABASE {name}")
        return f"postgresql+psycopg://plait@127.0.0.1:{self._port}/{name}"

    def _connect(self):
        return psycopg.connect(host="127.0.0.1", port=self._port, user="plait", dbname="postgres", autocommit=True)
