"""Clusters that are deployed from `helm template` alone, with clients running."""

import json

import pytest
from confluent_kafka.admin import AdminClient

import plait
from tests.kubernetes.fixtures import (
    HOST,
    POD_ISSUER,
    create_secrets,
    no_disruption,
    pod_ids,
    released_chart,
    version_to_force,
)
from tests.kubernetes.isolation import IPV4, IPV6
from tests.kubernetes.load import Amqp, Kafka, Sdk, connect, kafka_config
from tests.kubernetes.node import shell, wait_until
from tests.kubernetes.sync import HookFailed, sync

SMALL = {"image": "plait:current", "resources": {"requests": {"cpu": "50m"}}}
DEFINITIONS = """
issuers: {}
users: {app: {}}
permissions: {app: {read: events}}
topics:
  events: {partitions: 3}
"""
ARBITRARY_ID = 1_000_680_000


class TemplateSteps:
    """An upgrade from the latest release, the guards and forcing."""

    network = IPV4

    def __init__(self):
        self.loads = []
        self._login = create_secrets(IPV4.node_ip)
        self._apply = {"definitions": DEFINITIONS, "prune": True}
        self._values = SMALL | {"apply": self._apply, "issuers": {"pods": POD_ISSUER}}

    def _create_an_unlisted_topic(self):
        with connect(HOST, *self._login) as client:
            client.topic("unlisted").publish(b"kept")

    def install_the_released_chart(self):
        sync(self._values | {"image": "plait:released", "issuers": None}, released_chart())
        self.loads = [kind(HOST, *self._login) for kind in (Sdk, Amqp, Kafka)]

    def upgrade_only_the_chart(self):
        before = pod_ids()
        sync(self._values | {"image": "plait:released", "issuers": None})
        assert pod_ids() == before

    def upgrade_the_image(self):
        sync(self._values)
        with connect(HOST, *self._login) as client:
            assert {node["version"] for node in client.cluster_status()["nodes"]} == {plait.__version__}

    def sync_without_a_change(self):
        with no_disruption():
            sync(self._values)
        assert "no changes" in shell("kubectl logs job/plait-definitions")

    def refuse_harmful_values(self):
        with no_disruption():
            with pytest.raises(HookFailed, match="cannot be turned off"):
                sync(SMALL | {"insecure": True, "replicas": 0})
            with pytest.raises(HookFailed, match="initialReplicas cannot change; set it to 3"):
                sync(self._values | {"replicas": 1, "initialReplicas": 1})

    def force_one_version(self):
        self._create_an_unlisted_topic()
        with pytest.raises(HookFailed, match="needs --force") as refusal:
            sync(self._values)
        self._apply["forceVersion"] = version_to_force(refusal.value)
        sync(self._values)
        assert "forced, although topics/unlisted" in shell("kubectl logs job/plait-definitions")

    def force_nothing_with_a_forgotten_value(self):
        self._create_an_unlisted_topic()
        with pytest.raises(HookFailed, match="used already"):
            sync(self._values)
        self._apply["definitions"] += "  added: {}\n"
        with pytest.raises(HookFailed, match="needs --force"):
            sync(self._values)
        assert shell("kubectl exec plait-0 -- plait consume unlisted").split() == ["kept"]


class Ipv6Steps:
    """A first sync on an IPv6-only Kubernetes, with user and group ids such as OpenShift assigns."""

    network = IPV6

    def __init__(self):
        self.loads = []
        self._login = create_secrets(IPV6.node_ip)
        self._addresses = [f"[{IPV6.node_ip}]:{port}" for port in (30_100, 30_110, 30_120)]
        self._values = SMALL | {
            "ipFamily": "IPv6",
            "shards": 2,
            "zones": {"enabled": True},
            "kafkaExternal": {"type": "NodePort", "addresses": self._addresses},
            "networkPolicy": {"endPort": False},
            "podSecurityContext": {"runAsUser": ARBITRARY_ID, "runAsGroup": 0, "fsGroup": ARBITRARY_ID},
            "podLabels": {"team": "shop"},
            "apply": {"definitions": DEFINITIONS},
            "issuers": {"pods": POD_ISSUER},
        }

    def install(self):
        sync(self._values)
        assert "." not in shell("kubectl get pods -o jsonpath={..podIPs}")
        assert not shell("kubectl get pods -o name -l team!=shop")
        assert int(shell("kubectl exec plait-0 -- id -u")) == ARBITRARY_ID
        outside = AdminClient(kafka_config(self._addresses[0], *self._login))
        assert {broker.host for broker in outside.list_topics(timeout=60).brokers.values()} == {IPV6.node_ip}
        self.loads = [kind(HOST, *self._login) for kind in (Sdk, Amqp, Kafka)]

    def sync_without_a_change(self):
        with no_disruption():
            sync(self._values)

    def restart_every_pod(self):
        before = pod_ids()
        sync(self._values | {"podAnnotations": {"restarted": "once"}})
        assert not before.items() & pod_ids().items()

    def run_the_image_without_a_volume(self):
        node = json.loads(shell("kubectl get pod plait-0 -o json"))["spec"]
        container = {
            "name": "bare",
            "image": "plait:current",
            "args": ["--insecure"],
            "securityContext": node["containers"][0]["securityContext"],
        }
        spec = {"securityContext": node["securityContext"], "containers": [container], "enableServiceLinks": False}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": spec}
        shell("kubectl create -f -", json.dumps(pod))
        create = "kubectl exec bare -- plait queue create jobs && echo succeeded"
        wait_until(lambda: "succeeded" in shell(create, check=False), "a broker with the image's own /data")
