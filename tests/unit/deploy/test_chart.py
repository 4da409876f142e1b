"""What the Helm chart renders. scripts/kubernetes-check runs it."""

import json
import subprocess

import kubernetes_validate
import pytest
import yaml

import plait
from server.startup.plan import find_addresses
from tests.compare import install
from tests.kubernetes.chart import CHART, MANIFESTS, manifest, render
from tests.unit.deploy.chart_helpers import EVERYTHING, needs_helm, objects, settings_of
from tests.unit.deploy.kubernetes_helpers import ROOT, VERSIONS

pytestmark = needs_helm


@pytest.fixture(scope="module")
def everything():
    return objects(EVERYTHING)


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.parent.name)
def test_plain_manifests_are_generated_from_the_chart(path):
    assert path.read_text() == manifest(path), "run: python -m tests.kubernetes.chart"


def test_chart_has_the_version_and_a_schema_for_each_value():
    chart, values = (yaml.safe_load((CHART / name).read_text()) for name in ("Chart.yaml", "values.yaml"))
    assert chart["version"] == chart["appVersion"] == plait.__version__
    described = json.loads((CHART / "values.schema.json").read_text())["properties"]
    assert described.keys() == values.keys() | {"global", "enabled"}  # those of a subchart
    subprocess.run([install.helm(), "lint", "--strict", CHART], check=True)


def test_objects_are_valid_and_none_is_a_secret(everything):
    for (kind, _), each in everything.items():
        assert kind != "Secret"
        if kind not in ("Certificate", "PodMonitor", "PrometheusRule"):
            kubernetes_validate.validate(each, VERSIONS[0], strict=True)
    rules = yaml.safe_load((ROOT / "deploy/monitoring/alerts.yml").read_text())
    assert everything["PrometheusRule", "mq"]["spec"] == rules
    text = everything["ConfigMap", "mq-definitions"]["data"]["definitions.yaml"]
    assert repr(yaml.safe_load(text)) == repr(EVERYTHING["apply"]["definitions"])


def test_a_later_pod_joins_and_advertises_its_own_certified_address(everything, tmp_path):
    found = find_addresses(settings_of(everything, "mq-4", tmp_path))
    assert (found.initial, len(found.join), found.sqs) == (None, 3, None)
    assert found.kafka["kafka"] == (("0.0.0.0", 9192), ("k4.example.com", 9094))
    service, certificate = everything["Service", "mq-4-kafka"], everything["Certificate", "mq"]["spec"]
    assert {e["port"]: e["targetPort"] for e in service["spec"]["ports"]} == {
        9094: 9192,
        10094: 10192,
        10095: 10193,
    }
    assert service["metadata"]["annotations"] == {"dns": "k4.example.com"}
    assert {"k4.example.com", "*.mq-nodes.shop.svc", "mq.shop.svc"} < {*certificate["dnsNames"]}
    assert certificate["ipAddresses"] == ["192.0.2.1"]


@pytest.mark.parametrize("survivor", [0, 4])
def test_pods_join_the_survivor_of_a_recovery(survivor, tmp_path):
    found = find_addresses(settings_of(objects({"replicas": 5, "recoveredFrom": survivor}), "mq-1", tmp_path))
    assert (f"mq-{survivor}.mq-nodes.shop.svc", 4151) in found.join


def test_an_open_cluster_needs_no_secret_and_stopping_all_pods_removes_no_node():
    assert "secretName" not in render({"insecure": True})
    assert [name for kind, name in objects({"replicas": 0}) if kind == "Job"] == ["mq-guard"]


def test_coordinators_reach_the_nodes(tmp_path):
    assert settings_of(objects({"coordinators": 32}), "mq-0", tmp_path).coordinators == 32


def test_the_last_issuer_is_pruned():
    assert '"--prune"]' in render({"issuers": {}, "apply": {"prune": True}})


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ({"replica": 5}, "replica"),
        ({"replicas": 2}, "initialReplicas"),
        ({"recoveredFrom": 3}, "must include"),
        ({"kafkaExternal": {"addresses": ["a:1"]}}, "an address for each"),
        (
            {"certManager": {"issuer": {"name": "a"}, "peerIssuer": {"name": "a", "kind": "Issuer"}}},
            "signs only nodes",
        ),
        ({"archive": {"url": "file:///archive"}}, "all pods share"),
        ({"apply": {"forceAtRevision": 1}}, "a later upgrade or install"),
        ({"apply": {"forceAtRevision": 5}}, "a later upgrade or install"),
        ({"replicas": None}, "replicas"),
        ({"archive": {"keep": "1month"}}, "keep"),
        ({"shards": 2, "kafkaExternal": {"addresses": ["a:1", "a:2", "a:9"]}}, "a:2 needs port 1002"),
        ({"fullnameOverride": "no"}, "YAML keyword"),
        ({"fullnameOverride": "a.b"}, "lower-case"),
    ],
)
def test_unusable_values_are_refused(values, error):
    with pytest.raises(ValueError, match=error):
        render(values)
