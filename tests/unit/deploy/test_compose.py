"""docker-compose.yml, the Dockerfile and the systemd unit use valid, consistent settings."""

from __future__ import annotations

import re
import tomllib
from configparser import ConfigParser
from pathlib import Path

import pytest
import yaml

from plait.config.settings import load
from server.startup.plan import plan_startup
from server.startup.secret import cluster_secret
from tests.unit.deploy.compose_helpers import COMPOSE, DOCKERFILE, KNOWN, NODES, ROOT, variables


def test_there_are_three_nodes_with_a_volume_each() -> None:
    assert tuple(COMPOSE["services"]) == NODES
    assert tuple(COMPOSE["volumes"]) == NODES
    for node in NODES:
        assert COMPOSE["services"][node]["volumes"] == [f"{node}:/data"]


@pytest.mark.parametrize("node", NODES)
def test_every_variable_is_a_setting(node: str) -> None:
    assert set(variables(node)) <= KNOWN


@pytest.mark.parametrize(("number", "node"), list(enumerate(NODES, 1)))
def test_each_node_is_an_initial_member_at_its_advertised_address(number: int, node: str) -> None:
    plan = plan_startup(load([], variables(node)))
    found = plan.addresses
    assert found.node_id == number
    assert found.initial == {at: (f"node{at}", 4151) for at in (1, 2, 3)}
    assert found.native_advertised == ("127.0.0.1", 4050 + 100 * number)
    assert COMPOSE["services"][node]["ports"] == [
        f"127.0.0.1:${{NODE{number}_PORT:-{found.native_advertised[1]}}}:${{NODE{number}_PORT:-{found.native[1]}}}",
        f"127.0.0.1:${{NODE{number}_HTTP_PORT:-{4052 + 100 * number}}}:4152",
        f"127.0.0.1:${{NODE{number}_AMQP_PORT:-{5572 + 100 * number}}}:5672",
        f"127.0.0.1:${{NODE{number}_KAFKA_PORT:-{8992 + 100 * number}}}:9092",
        f"127.0.0.1:${{NODE{number}_SQS_PORT:-{9224 + 100 * number}}}:9324",
        f"127.0.0.1:${{NODE{number}_REDIS_PORT:-{6279 + 100 * number}}}:6379",
        f"127.0.0.1:${{NODE{number}_RABBITMQ_API_PORT:-{15572 + 100 * number}}}:15672",
    ]
    assert variables(node)["PLAIT_REDIS"] == "0.0.0.0:6379"
    assert variables(node)["PLAIT_SQS"] == "0.0.0.0:9324"
    assert variables(node)["PLAIT_KAFKA"] == "0.0.0.0:9092"
    assert variables(node)["PLAIT_ADVERTISE_KAFKA"] == f"127.0.0.1:{8992 + 100 * number}"
    assert variables(node)["PLAIT_AMQP"] == "0.0.0.0:5672"
    assert found.http == ("0.0.0.0", 4152)
    assert found.peer == ("0.0.0.0", 4151)
    assert variables(node)["PLAIT_SERVER"] == f"127.0.0.1:{found.native[1]}"


def test_nodes_share_an_overridable_secret() -> None:
    secrets = {cluster_secret(load([], variables(node))) for node in NODES}
    assert len(secrets) == 1
    assert all(
        COMPOSE["services"][node]["environment"]["PLAIT_CLUSTER_SECRET"].startswith("${PLAIT_CLUSTER_SECRET:-")
        for node in NODES
    )


def test_nodes_are_unprivileged_and_have_health_checks() -> None:
    for node in NODES:
        service = COMPOSE["services"][node]
        assert service["read_only"]
        assert service["cap_drop"] == ["ALL"]
        assert service["restart"] == "unless-stopped"
        assert "http://127.0.0.1:4152/readyz" in service["healthcheck"]["test"][-1]


def test_image_copies_existing_files_and_runs_as_non_root() -> None:
    for source in re.findall(r"^COPY (?!--from)(.+) \S+$", DOCKERFILE, re.M):
        for name in source.split():
            assert (ROOT / name).exists()
            assert f"!{name}\n" in (ROOT / ".dockerignore").read_text()
    assert "\nUSER 10001:10001\n" in DOCKERFILE
    assert DOCKERFILE.startswith("#")
    assert "\nARG PYTHON_IMAGE=python:3.15-slim\n" in DOCKERFILE
    assert '\nENTRYPOINT ["plait", "serve"]\n' in DOCKERFILE
    assert "\nVOLUME /data\n" in DOCKERFILE


def test_systemd_unit_has_valid_settings(tmp_path: Path) -> None:
    unit = ConfigParser(strict=False, interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]  # keys of units have capitals
    unit.read(ROOT / "deploy/systemd/plait.service")
    assert unit["Service"]["ExecStart"] == "/opt/plait/bin/plait serve --config /etc/plait/plait.toml"
    assert unit["Service"]["OOMPolicy"] == "continue"
    text = (ROOT / "deploy/systemd/plait.toml").read_text()
    assert tomllib.loads(text)["data"] == f"/var/lib/{unit['Service']['StateDirectory']}"
    secret = tmp_path / "secret"
    secret.write_text("sixteen characters\n")
    file = tmp_path / "plait.toml"
    file.write_text(text.replace("/etc/plait/cluster-secret", str(secret)))
    plan = plan_startup(load(["--config", str(file)], {}))
    assert plan.addresses.node_id == 1
    assert plan.secret == b"sixteen characters"


@pytest.mark.parametrize("node", NODES)
def test_the_shards_file_publishes_the_ports_that_the_shards_advertise(node: str) -> None:
    service = yaml.safe_load((ROOT / "deploy/compose/shards.yml").read_text())["services"][node]
    settings = load([], variables(node) | service["environment"])
    found, offset = plan_startup(settings).addresses, settings.shard_port_offset

    def own(address: tuple[str, int]) -> str:
        return f"{address[1] + offset}-{address[1] + offset + settings.shards - 1}"

    listeners = (found.native, found.native_advertised), found.kafka["kafka"]
    assert service["ports"] == [f"127.0.0.1:{own(advertised)}:{own(listen)}" for listen, advertised in listeners]
