"""A fork server that has also imported the mirror and its client libraries. No other process here imports them."""

import os
import pkgutil
import socket
import subprocess
import sys
from importlib import import_module

from tests import fork_server
from tests.mirror.histories import mutants

LIBRARIES = ("confluent_kafka.admin", "pika", "redis", "boto3", "botocore.session", "rich.console")


def install():
    """Make `subprocess.Popen` fork Plait's commands from this server. Return its process."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen([sys.executable, "-m", __name__], stdin=theirs, cwd=fork_server.ROOT)
    fork_server._server = lambda: ours
    fork_server.install()
    return process


def _preload():
    fork_server._preload()
    for name in LIBRARIES:
        import_module(name)
    for module in pkgutil.walk_packages(import_module("plait.tools.mirror").__path__, "plait.tools.mirror."):
        import_module(module.name)
    _load_aws_models()


def _load_aws_models():
    """Let all of botocore's sessions share one cache, and fill it. Creating a client sends no request."""
    loader, cache = import_module("botocore.loaders").Loader, {}
    initialize = loader.__init__

    def share_cache(self, *arguments, **options):
        initialize(self, *arguments, **options)
        self._cache = cache

    loader.__init__ = share_cache
    session = import_module("boto3").Session("x", "x")
    session.client("sqs", "us-east-1", endpoint_url="http://127.0.0.1:1").get_paginator("list_queues")


if __name__ == "__main__":
    _preload()
    if mutant := os.environ.get(mutants.VARIABLE):
        mutants.MUTANTS[mutant]()
    fork_server._serve()
