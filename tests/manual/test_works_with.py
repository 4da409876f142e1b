"""The manual lists the versions that the checks run."""

import re

from tests.tidy.repository import ROOT, text_of

OTHER_PINS = (
    "compare/install.py",
    "conformance/*.py",
    "differential/keda/__init__.py",
    "integration/amqp/test_deployments.py",
    "integration/backup/java_clients/pom.xml",
    "integration/redis/sentinel_clients/go_writer/go.mod",
    "integration/redis/sentinel_clients/package.json",
    "integration/redis/sentinel_clients/pom.xml",
    "integration/sqs/sdks/package.json",
    "integration/sqs/test_sdks.py",
)


def test_listed_versions_are_the_pinned_ones():
    table = text_of("docs/works-with.md").partition("\n## ")[0]
    listed = re.findall(r"([\w-]+) (\d+(?:\.\d+)+)", table)
    constraints = dict(re.findall(r"(\S+)==(\S+)", text_of("constraints.txt")))
    other_pins = "".join(file.read_text() for pattern in OTHER_PINS for file in (ROOT / "tests").glob(pattern))
    assert listed
    for name, version in listed:
        assert version in constraints.get(name.lower(), other_pins), name
