"""Certificates, and broker processes that use them."""

from __future__ import annotations

import json
import time
from contextlib import contextmanager

import trustme

from plait.broker_process import BrokerProcess
from tests.integration.brokers import READY_LIMIT_S


class Authority:
    """A CA whose certificates are files in `folder`."""

    def __init__(self, folder, name, parent=None):
        self._folder = folder
        self._ca = trustme.CA() if parent is None else parent._ca.create_child_ca()
        self.file = str(folder / f"{name}.pem")
        self._ca.cert_pem.write_to_path(self.file)

    def issue(self, name, host="127.0.0.1", **options):
        """Return one file with the certificate and its key."""
        file = str(self._folder / f"{name}.pem")
        self._ca.issue_cert(host, **options).private_key_and_cert_chain_pem.write_to_path(file)
        return file


class Broker:
    def __init__(self, folder, flags):
        self._broker = BrokerProcess(folder, flags)
        self._broker.log.unlink(missing_ok=True)
        self._broker.launch()
        self.process = self._broker.process

    def wait_until(self, condition):
        deadline_s = time.monotonic() + READY_LIMIT_S
        while not condition():
            assert self.process.poll() is None, self.log
            assert time.monotonic() < deadline_s, self.log
            time.sleep(0.01)

    def wait_for_log(self, text, times=1):
        self.wait_until(lambda: self.log.count(text) >= times)

    def address(self, port="native"):
        self.wait_until(self._broker.ready_file.exists)
        return json.loads(self._broker.ready_file.read_text())[port]

    @property
    def log(self):
        return self._broker.log.read_text()

    def kill(self):
        self._broker.kill()
        self._broker.check_log()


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
