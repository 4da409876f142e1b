"""The JavaScript and Java SDKs, which verify checksums, and the AWS CLI. The first run installs them."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.compare import install
from tests.conformance.sources import conformance_cache, digest, venv
from tests.conformance.sqs import aws_variables

PROGRAMS = Path(__file__).with_name("sdks")

pytestmark = [pytest.mark.verify, pytest.mark.timeout(600)]


def installed(manifest, *command):
    """Return a cached directory in which `command` has installed what the manifest lists."""
    folder = conformance_cache() / f"aws-sdk-{digest((PROGRAMS / manifest).read_bytes())}"
    if not (folder / "complete").exists():
        folder.mkdir(exist_ok=True)
        shutil.copy(PROGRAMS / manifest, folder)
        install.run("env", "-C", folder, *command)
        (folder / "complete").touch()
    return folder


def run(endpoint, *command):
    return install.run("env", *aws_variables(endpoint), "timeout", "120", *command)


@pytest.mark.skipif(not shutil.which("npm"), reason="needs Node.js and npm")
def test_javascript_sdk_accepts_checksums(broker, tmp_path):
    endpoint = broker.endpoint
    folder = installed("package.json", "npm", "install", "--ignore-scripts")
    (tmp_path / "node_modules").symlink_to(folder / "node_modules")
    assert run(endpoint, "node", shutil.copy(PROGRAMS / "checksums.mjs", tmp_path), endpoint) == "passed"


@pytest.mark.skipif(not (shutil.which("javac") and shutil.which("mvn")), reason="needs a JDK and Maven")
def test_java_sdk_accepts_checksums(broker):
    endpoint = broker.endpoint
    folder = installed("pom.xml", "mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs")
    java = ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{folder}/libs/*")
    assert run(endpoint, *java, PROGRAMS / "Checksums.java", endpoint) == "passed"


def test_cli_pages_sends_receives_and_deletes(broker):
    endpoint = broker.endpoint
    python = venv(("awscli==1.46.0",))

    def sqs(*arguments):
        options = ("--endpoint-url", endpoint, "--output", "json")  # version 1 ignores AWS_ENDPOINT_URL for SQS
        return json.loads(run(endpoint, python, "-m", "awscli", *options, "sqs", *arguments) or "{}")

    urls = [sqs("create-queue", "--queue-name", f"cli-{n}")["QueueUrl"] for n in range(2)]
    assert sqs("list-queues", "--queue-name-prefix", "cli-", "--page-size", "1")["QueueUrls"] == urls
    queue = ("--queue-url", urls[0])
    sent = sqs("send-message", *queue, "--message-body", "one")
    [message] = sqs("receive-message", *queue, "--wait-time-seconds", "20", "--visibility-timeout", "0")[
        "Messages"
    ]
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], "one")
    sqs("delete-message", *queue, f"--receipt-handle={message['ReceiptHandle']}")
    assert "Messages" not in sqs("receive-message", *queue)
