"""Argo CD, IPv6, OpenShift, meshes and network policies. The comments name public reports of each situation."""

import pytest

from plait.config.settings import SHARDS_MAX
from server.startup.plan import find_addresses
from tests.kubernetes.sync import phases_of, weight
from tests.unit.deploy.chart_helpers import EVERYTHING, needs_helm, objects, pods, settings_of
from tests.unit.deploy.compose_helpers import DOCKERFILE

pytestmark = needs_helm
NAME = "app.kubernetes.io/name"
INJECT = "sidecar.istio.io/inject"
VALUES = EVERYTHING | {
    "ipFamily": "IPv6",
    "hosts": ["2001:db8::"],
    "kafkaExternal": {"addresses": [f"[2001:db8::{number}]:9094" for number in range(1, 6)]},
    "openShift": True,
    "podLabels": {"team": "a", INJECT: "true", NAME: "other"},
    "podAnnotations": {"cost-centre": "007"},
    "hooks": {"podLabels": {INJECT: "false"}},
}


@pytest.fixture(scope="module")
def found():
    return objects(VALUES)


def shard_ports(count):
    return {first + shard for first in (5150, 10092, 10192) for shard in range(count)}


def test_the_same_values_render_the_same_objects(found):
    # bitnami/charts#23407, bitnami/charts#5977
    assert objects(VALUES) == found


def test_hooks_before_the_first_sync_need_no_other_object(found):
    # longhorn/charts#268
    guard, before_upgrade = (job["spec"]["template"]["spec"] for job in phases_of(found.values()).before)
    assert "serviceAccountName" not in guard | before_upgrade
    assert "volumes" not in guard
    assert guard["containers"][0]["envFrom"][0]["configMapRef"]["optional"]
    assert all("emptyDir" in volume or volume["secret"]["optional"] for volume in before_upgrade["volumes"])


def test_no_two_hooks_run_in_parallel(found):
    # argoproj/argo-cd#6456
    assert weight(found["Job", "mq-guard"]) < weight(found["Job", "mq-before-upgrade"])
    assert weight(found["Job", "mq-definitions"]) < weight(found["Job", "mq-issuers"])


def test_the_claim_template_has_its_kind_and_no_label_that_could_change(found):
    # nats-io/k8s#1103, sapcc/helm-charts#6824
    (claim,) = found["StatefulSet", "mq"]["spec"]["volumeClaimTemplates"]
    assert (claim["apiVersion"], claim["kind"]) == ("v1", "PersistentVolumeClaim")
    assert claim["metadata"] == {"name": "data"}


def test_every_listener_uses_ipv6(found, tmp_path):
    # redpanda-data/redpanda-operator#1852, openstack-k8s-operators/openstack-operator#1287
    addresses = find_addresses(settings_of(found, "mq-0", tmp_path))
    listeners = [*addresses.clients.values(), addresses.peer, addresses.http, addresses.rabbitmq_api]
    assert {host for host, _ in listeners} == {"::"}
    assert addresses.kafka["kafka"][1] == ("2001:db8::1", 9094)
    assert {"2001:db8::", "2001:db8::1"} <= set(found["Certificate", "mq"]["spec"]["ipAddresses"])


def test_openshift_assigns_the_ids_of_every_container(found):
    # rabbitmq/cluster-operator#1692, bitnami/charts#8932
    for pod in pods(found).values():
        spec = pod["spec"]
        assert spec["securityContext"]["runAsNonRoot"]
        for part in spec, *spec["containers"], *spec.get("initContainers", []):
            assert not part["securityContext"].keys() & {"runAsUser", "runAsGroup", "fsGroup"}


def test_group_0_may_write_to_the_images_directories():
    # rabbitmq/cluster-operator#974
    assert "-g 0 -m 0770 /data /archive" in DOCKERFILE


def test_every_pod_has_the_labels_and_annotations(found):
    # helm/charts#15063, redpanda-data/helm-charts#1474
    assert len(pods(found)) == 6
    for pod in pods(found).values():
        assert pod["metadata"]["labels"]["team"] == "a"
        assert pod["metadata"]["annotations"]["cost-centre"] == "007"


def test_hooks_can_stay_out_of_the_mesh(found):
    # bitnami/charts#5835
    assert [name for name, pod in pods(found).items() if pod["metadata"]["labels"][INJECT] == "true"] == ["mq"]


def test_a_mesh_does_not_take_tls_for_the_protocol_in_a_ports_name(found):
    ports = found["Service", "mq"]["spec"]["ports"] + found["Service", "mq-nodes"]["spec"]["ports"]
    assert [port["appProtocol"] for port in ports if port["name"] in ("http", "redis")] == ["tcp", "tcp"]


def test_the_policy_admits_the_hooks_and_no_service_selects_them(found):
    clients, _ = found["NetworkPolicy", "mq"]["spec"]["ingress"]
    names = {name: pod["metadata"]["labels"][NAME] for name, pod in pods(found).items()}
    assert set(names.values()) == set(clients["from"][0]["podSelector"]["matchExpressions"][0]["values"])
    assert [name for name, label in names.items() if label == "mq"] == ["mq"]


def test_shards_are_reachable_if_the_plugin_ignores_end_port(found):
    # cilium/cilium#28684
    clients, nodes = found["NetworkPolicy", "mq"]["spec"]["ingress"]
    assert shard_ports(2) <= {port["port"] for port in clients["ports"] if "endPort" not in port}
    assert "ports" not in nodes


@pytest.mark.verify
def test_a_policy_without_end_port_opens_the_same_ports():
    policy = objects(VALUES | {"networkPolicy": {"endPort": False}})["NetworkPolicy", "mq"]
    assert "endPort" not in str(policy)
    ports = [port["port"] for port in policy["spec"]["ingress"][0]["ports"]]
    assert {port for port in ports if isinstance(port, int)} == shard_ports(SHARDS_MAX) | {9192}
