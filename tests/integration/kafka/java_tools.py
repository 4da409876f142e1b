"""Kafka's command-line tools, under the names of their scripts."""

import shlex
import shutil
import subprocess
from base64 import b64decode, b64encode
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.compare import install

needs_java = pytest.mark.skipif(
    not (shutil.which("javac") and shutil.which("mvn")), reason="needs a JDK and Maven"
)
QUICK_START = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
_CLASSES = {
    "acls": "AclCommand",
    "broker-api-versions": "BrokerApiVersionsCommand",
    "client-metrics": "ClientMetricsCommand",
    "cluster": "ClusterTool",
    "console-consumer": "consumer.ConsoleConsumer",
    "console-producer": "ConsoleProducer",
    "console-share-consumer": "consumer.ConsoleShareConsumer",
    "consumer-groups": "consumer.group.ConsumerGroupCommand",
    "consumer-perf-test": "ConsumerPerformance",
    "delegation-tokens": "DelegationTokenCommand",
    "delete-records": "DeleteRecordsCommand",
    "e2e-latency": "EndToEndLatency",
    "features": "FeatureCommand",
    "get-offsets": "GetOffsetShell",
    "groups": "GroupsCommand",
    "leader-election": "LeaderElectionCommand",
    "log-dirs": "LogDirsCommand",
    "metadata-quorum": "MetadataQuorumCommand",
    "producer-perf-test": "ProducerPerformance",
    "reassign-partitions": "reassign.ReassignPartitionsCommand",
    "replica-verification": "ReplicaVerificationTool",
    "share-consumer-perf-test": "ShareConsumerPerformance",
    "share-groups": "consumer.group.ShareGroupCommand",
    "streams-application-reset": "StreamsResetter",
    "streams-groups": "streams.StreamsGroupCommand",
    "topics": "TopicCommand",
    "transactions": "TransactionsCommand",
    "verifiable-consumer": "VerifiableConsumer",
    "verifiable-producer": "VerifiableProducer",
}
CLASSES = {name: f"org.apache.kafka.tools.{main}" for name, main in _CLASSES.items()}
CLASSES["configs"] = "kafka.admin.ConfigCommand"


def java(tool):
    """Return the command that runs a tool in a JVM of its own."""
    return ["java", *QUICK_START, "-cp", f"{install.kafka()}/*", CLASSES[tool]]


class Tools:
    def __init__(self, process, options):
        self._process = process
        self.options = options
        """Passed to every tool."""

    def run(self, command, stdin=""):
        """Return the exit status and the output of a command such as `topics --list`."""
        tool, *arguments = shlex.split(command)
        if tool == "cluster":  # its options follow the subcommand
            arguments += self.options
        else:
            arguments = self.options + arguments
        words = [b64encode(stdin.encode()).decode(), CLASSES[tool], *arguments]
        print("\t".join(words), file=self._process.stdin, flush=True)
        status, _, output = self._process.stdout.readline().partition(" ")
        lines = b64decode(output).decode().splitlines()
        return int(status), "\n".join(
            " ".join(line.split()) for line in lines if not line.startswith(("SLF4J", "\tat "))
        )


@contextmanager
def running_tools(folder, bootstrap):
    """Start one JVM for many commands, in `folder`."""
    command = ["java", *QUICK_START, "-cp", f"{install.kafka()}/*", Path(__file__).with_name("ToolRunner.java")]
    with subprocess.Popen(
        command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            yield Tools(process, ["--bootstrap-server", bootstrap])
        finally:
            process.kill()
