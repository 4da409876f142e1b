"""Certificates, and broker processes that use them."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from contextlib import contextmanager

import trustme

from plait.child_process import kill_and_reap
from tests.integration.brokers import READY_LIMIT_S, ROOT


class Authority:
    """A CA whose certificates are files in `folder`."""

    def __init__(self, folder, name):
        self._folder, self._ca = folder, trustme.CA()
        self.file = str(folder / f"{name}.pem")
        self._ca.cert_pem.write_to_path(self.file)

    def issue(self, name, host="127.0.0.1", **options):
        """Return one file with the certificate and its key."""
        file = str(self._folder / f"{name}.pem")
        self._ca.issue_cert(host, **options).private_key_and_cert_chain_pem.write_to_path(file)
        return file


class Broker:
    def __init__(self, folder, flags):
        folder.mkdir(exist_ok=True)
        self._ready, self._log = folder / "ready.json", folder / "log"
        self._ready.unlink(missing_ok=True)
        command = [sys.executable, "-m", "plait", "serve", "--native", "127.0.0.1:0", *flags]
        command += ["--data", folder / "data", "--ready-file", self._ready]
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(command, cwd=ROOT, stderr=log)

    def wait_until(self, condition):
        deadline_s = time.monotonic() + READY_LIMIT_S
        while not condition():
            assert self.process.poll() is None, self.log
            assert time.monotonic() < deadline_s, self.log
            time.sleep(0.01)

    def wait_for_log(self, text, times=1):
        self.wait_until(lambda: self.log.count(text) >= times)

    def address(self, port="native"):
        self.wait_until(self._ready.exists)
        return json.loads(self._ready.read_text())[port]

    @property
    def log(self):
        return self._log.read_text()

    def kill(self):
        kill_and_reap(self.process)


@contextmanager
def running(folder, *flags):
    broker = Broker(folder, flags)
    try:
        yield broker
    finally:
        broker.kill()


def tls_flags(certificate):
    return ["--tls-cert", certificate, "--tls-key", certificate]


def peer_flags(authority, certificate):
    return ["--peer-tls-cert", certificate, "--peer-tls-key", certificate, "--peer-tls-ca", authority.file]
