"""The SQS and SNS suites, and brokers on the port that they are given."""

from __future__ import annotations

import sys

from tests.compare import brokers, install
from tests.compare.processes import Processes
from tests.conformance.sources import Source, venv
from tests.conformance.suite import Suite

MOTO = Source("PyPI", "moto", "5.2.7")
PEER = f"moto {MOTO.version}"
HOST, PORT = "127.0.0.1", 5000
REQUIREMENTS = (
    f"moto=={MOTO.version}",
    "boto3==1.45.8",
    "botocore==1.45.8",
    "kombu==5.7.0",
    "docker",
    "flask",
    "flask-cors",
    "freezegun",
    "pycurl==7.49.1",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
)


def aws_variables(endpoint: str = f"http://{HOST}:{PORT}") -> tuple[str, ...]:
    """Return the variables that keep a client away from AWS and from the user's credentials."""
    return (
        f"AWS_ENDPOINT_URL={endpoint}",
        "AWS_ACCESS_KEY_ID=test",
        "AWS_SECRET_ACCESS_KEY=test",
        "AWS_REGION=us-east-1",
        "AWS_DEFAULT_REGION=us-east-1",
        "AWS_EC2_METADATA_DISABLED=true",
    )


def _moto_suite(service: str, *files: str) -> Suite:
    return Suite(
        MOTO,
        tuple(f"tests/test_{service}/test_{name}.py" for name in files),
        replaced=(("tests/conftest.py", "moto_conftest.py"),),
        variables=(
            *aws_variables(),
            "TEST_SERVER_MODE=true",
            f"TEST_SERVER_MODE_ENDPOINT=http://localhost:{PORT}",
        ),
    )


# moto's other files test its own classes, or services such as CloudFormation, IAM, Lambda and mobile push.
SUITES = {
    "moto-sqs": _moto_suite("sqs", "sqs", "sqs_message_attributes"),
    "moto-sns": _moto_suite("sns", "topics", "subscriptions", "publishing", "publish_batch"),
    "kombu-sqs": Suite(
        Source("PyPI", "kombu", "5.7.0"),
        ("t/integration/test_sqs.py",),
        variables=(*aws_variables(), f"SQS_HOST={HOST}", f"SQS_PORT={PORT}"),
    ),
}


def install_peer() -> None:
    venv(REQUIREMENTS)


def start_peer(processes: Processes) -> None:
    processes.spawn(venv(REQUIREMENTS), "-m", "moto.server", "--host", HOST, "--port", PORT)
    brokers.wait_for_ports(processes, [PORT])


def start_plait(processes: Processes) -> None:
    ready = processes.folder / "ready.json"
    flags = ["--sqs", f"{HOST}:{PORT}", "--native", "127.0.0.1:0", "--data", processes.folder / "data"]
    processes.spawn(sys.executable, "-m", "plait", "serve", *flags, "--ready-file", ready, cwd=install.ROOT)
    processes.wait_until(ready.exists, "the ready file")
