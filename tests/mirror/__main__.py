"""Installs the other brokers, and runs these tests in a network namespace without a route out."""

import os
import sys

from tests.compare import install

for program in (install.kafka, install.rabbitmq, install.redis, install.elasticmq):
    program()
isolated = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
os.execvp("unshare", [*isolated, sys.executable, "-m", "pytest", "-m", "verify", "tests/mirror", *sys.argv[1:]])
