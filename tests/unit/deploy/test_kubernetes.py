"""The Kubernetes manifests match the official schemas and use valid Plait settings."""

from __future__ import annotations

import shutil
import subprocess
from copy import deepcopy
from typing import Any

import kubernetes_validate
import pytest
import yaml

from plait.config.settings import SHARDS_MAX, Settings, fields, load
from server.startup.plan import plan_startup
from tests.unit.deploy.kubernetes_helpers import MANIFESTS, ROOT, VERSIONS, named

LABELS = {"app.kubernetes.io/name": "plait"}


POD = named("StatefulSet")["spec"]["template"]["spec"]
(CONTAINER,) = POD["containers"]


def arguments(pod: int) -> list[str]:
    """As a pod's broker gets them."""
    known = {"$(POD_NAME)": f"plait-{pod}", "$(POD_NAMESPACE)": "shop"}
    told = list(CONTAINER["args"])
    for variable, value in known.items():
        told = [argument.replace(variable, value) for argument in told]
    return [argument for argument in told if not argument.startswith(("--cluster-secret-file", "--config"))]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("manifest", MANIFESTS, ids=lambda each: f"{each['kind']}-{each['metadata']['name']}")
def test_manifest_matches_schema(manifest: dict[str, Any], version: str) -> None:
    assert kubernetes_validate.validate(manifest, version, strict=True) == version


@pytest.mark.parametrize(
    ("path", "value"),
    [
        (("spec", "replicas"), "three"),
        (("spec", "podManagmentPolicy"), "Parallel"),
        (("spec", "serviceName"), 7),
        (("spec", "template", "spec", "containers"), {}),
        (("spec", "template", "spec", "securityContext", "runAsUsr"), 1),
    ],
)
def test_schema_check_detects_an_invalid_manifest(path: tuple[str, ...], value: Any) -> None:
    broken = deepcopy(named("StatefulSet"))
    at = broken
    for name in path[:-1]:
        at = at[name]
    at[path[-1]] = value
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(broken, VERSIONS[-1], strict=True)


def test_every_argument_is_a_setting() -> None:
    flags = {field.flag for field in fields()} | {"--config"}
    assert {argument.partition("=")[0] for argument in CONTAINER["args"]} <= flags
    assert "--cluster-secret-file=/etc/plait/secret" in CONTAINER["args"]
    assert [each["name"] for each in CONTAINER["env"] if each["name"].startswith("PLAIT_")] == ["PLAIT_SERVER"]


def test_initial_pods_bootstrap_and_later_pods_join() -> None:
    for pod in range(3):
        found = plan_startup(load(arguments(pod), {})).addresses
        assert found.node_id == pod + 1
        assert found.initial == {node: (f"plait-{node - 1}.plait-nodes.shop.svc", 4151) for node in (1, 2, 3)}
        assert found.native_advertised == (f"plait-{pod}.plait-nodes.shop.svc", 4150)
    later = plan_startup(load(arguments(3), {})).addresses
    assert later.initial is None
    assert len(later.join) == 3


def test_listener_service_and_probe_ports_match() -> None:
    ports = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
    gateways = {"amqp": 5672, "kafka": 9092, "sqs": 9324, "redis": 6379, "rabbitmq-api": 15672}
    assert ports == gateways | {"native": 4150, "peer": 4151, "http": 4152}
    told = dict(argument.removeprefix("--").split("=", 1) for argument in CONTAINER["args"] if "=" in argument)
    for name, port in ports.items():
        assert told[name] == f"0.0.0.0:{port}"
    assert Settings().native.endswith(f":{ports['native']}")
    for service in ("plait", "plait-nodes"):
        for port in named("Service", service)["spec"]["ports"]:
            assert ports[port["targetPort"]] == port["port"]
    probes = {name: CONTAINER[f"{name}Probe"]["httpGet"] for name in ("startup", "liveness", "readiness")}
    assert {probe["port"] for probe in probes.values()} == {"http"}
    assert probes["readiness"]["path"] == "/readyz"
    assert probes["liveness"]["path"] == probes["startup"]["path"] == "/healthz"


def test_selectors_match_the_same_pods() -> None:
    assert named("StatefulSet")["spec"]["template"]["metadata"]["labels"] == LABELS
    assert named("StatefulSet")["spec"]["selector"]["matchLabels"] == LABELS
    assert named("PodDisruptionBudget")["spec"]["selector"]["matchLabels"] == LABELS
    assert named("NetworkPolicy")["spec"]["podSelector"]["matchLabels"] == LABELS
    assert named("Service")["spec"]["selector"] == named("Service", "plait-nodes")["spec"]["selector"] == LABELS
    assert named("StatefulSet")["spec"]["serviceName"] == "plait-nodes"
    assert named("Service", "plait-nodes")["spec"]["clusterIP"] == "None"


def test_peer_port_is_restricted_to_cluster_pods() -> None:
    anyone, nodes = named("NetworkPolicy")["spec"]["ingress"]
    offset, last = Settings().shard_port_offset, SHARDS_MAX - 1
    clients = [(port["port"], port.get("endPort")) for port in anyone["ports"]]
    named_ports = [(name, None) for name in ("amqp", "kafka", "native", "rabbitmq-api", "redis", "sqs", "http")]
    shard_ports = []
    for first in 4150 + offset, 9092 + offset:
        shard_ports += [(first, None), (first + 1, first + last)]
    assert clients == named_ports + shard_ports
    assert nodes == {"from": [{"podSelector": {"matchLabels": LABELS}}]}


def test_pod_is_unprivileged_and_runs_as_the_image_user() -> None:
    assert POD["securityContext"]["runAsNonRoot"]
    assert f"USER {POD['securityContext']['runAsUser']}:" in (ROOT / "Dockerfile").read_text()
    assert CONTAINER["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    mounts = {mount["name"]: mount["mountPath"] for mount in CONTAINER["volumeMounts"]}
    _, volume = POD["volumes"]
    assert volume["secret"]["secretName"] == "plait-cluster"
    (claim,) = named("StatefulSet")["spec"]["volumeClaimTemplates"]
    assert mounts == {claim["metadata"]["name"]: "/data", volume["name"]: "/etc/plait", "pod": "/run/plait/pod"}


def test_applying_the_directory_changes_no_secret() -> None:
    assert "Secret" not in {each["kind"] for each in MANIFESTS}


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="needs kubectl")
def test_kustomization_renders_the_same_objects() -> None:
    rendered = subprocess.run(["kubectl", "kustomize", ROOT / "deploy"], capture_output=True, check=True).stdout
    kinds = [each["kind"] for each in yaml.safe_load_all(rendered)]
    assert sorted(kinds) == sorted(each["kind"] for each in MANIFESTS)
    assert b"--insecure" not in rendered
