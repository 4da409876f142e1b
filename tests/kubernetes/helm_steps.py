"""The runbooks of docs/operations/kubernetes.md, run with Helm."""

import json
import re
import ssl
import time
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient

import plait
import plait.blocking
from tests.compare.install import ROOT
from tests.integration.backup.minio import Minio
from tests.kubernetes import images
from tests.kubernetes.chart import CHART
from tests.kubernetes.fixtures import (
    HOST,
    POD_ISSUER,
    RANDOM,
    create_secrets,
    issue_certificates,
    no_disruption,
    pod_ids,
    pod_token,
    put_secret,
    released_chart,
    rolled_out,
    version_to_force,
)
from tests.kubernetes.isolation import IPV4
from tests.kubernetes.load import Amqp, Kafka, Sdk, connect, kafka_config
from tests.kubernetes.node import ZONE, shell, wait_until

NODE_IP = IPV4.node_ip
SMALL = "--set image=plait:current,resources.requests.cpu=50m --timeout=10m"
ARCHIVE = {"url": Minio.url, "interval": "5s", "credentialsSecret": "store", "keySecret": "archive-key"}
DEFINITIONS = {
    "queues": {"declared": {"message_ttl_ms": 604_800_000}},
    "users": {"app": {"password_file": "passwords/app"}},
    "permissions": {"app": {"write": "declared"}},
}


def upgrade(flags, name="plait"):
    shell(f"helm upgrade {name} {CHART} --reset-then-reuse-values --timeout=10m {flags}")
    rolled_out(name)


def stop(name):
    upgrade("--set replicas=0", name)
    wait_until(lambda: not shell(f"kubectl get pods -o name -l app.kubernetes.io/name={name}"), "the pods to end")


class SecuredSteps:
    """A cluster with TLS, logins and an archive, and with clients running."""

    network = IPV4

    def __init__(self):
        self.loads = []
        self._login = create_secrets(NODE_IP)
        (store := Minio(Path("minio").absolute(), NODE_IP)).start()
        put_secret("store", " ".join(f"--from-literal={name}={value}" for name, value in store.variables.items()))

    def _status(self):
        with connect(HOST, *self._login) as client:
            return client.cluster_status()

    def _settle(self, count):
        """Wait until the cluster has exactly these pods, each with replicas, and nothing lacks one."""
        names = [f"plait-{number}" for number in range(count)]

        def is_settled():
            status = self._status()
            is_spread = all(each.get("replicas", 0) > 3 and not each["not_ready"] for each in status["nodes"])
            return is_spread and not status["unhealthy"] and sorted(e["name"] for e in status["nodes"]) == names

        wait_until(lambda: sorted(pod_ids()) == names, f"{count} pods")
        wait_until(is_settled, f"{count} nodes with replicas")
        rolled_out()

    def install_the_released_manifests(self):
        images.extract(images.RELEASE, Path("released").absolute())
        shell("kubectl kustomize released/deploy | sed s/plait:latest/plait:released/ | kubectl apply -f -")
        rolled_out()
        shell("kubectl exec plait-0 -- plait topic create events --partitions 3")
        self.loads = [kind(HOST, *self._login) for kind in (Sdk, Amqp, Kafka)]

    def upgrade_to_the_chart(self):
        shell("kubectl apply --dry-run=server -k deploy/; kubectl apply --dry-run=server -f deploy/kubernetes/")
        put_secret("archive-key", f"--from-literal=key={RANDOM}")
        put_secret("passwords", "--from-literal=app=a-first-password")
        values = {
            "archive": ARCHIVE,
            "zones": {"enabled": True},
            "kafkaExternal": {"type": "NodePort", "addresses": [f"{NODE_IP}:{30_100 + n}" for n in range(5)]},
            "apply": {"definitions": DEFINITIONS, "passwordsSecret": "passwords"},
            "issuers": {"pods": POD_ISSUER},
        }
        before = self._status()["cluster_id"]
        shell(f"helm install plait {CHART} --take-ownership --server-side=false {SMALL} -f -", json.dumps(values))
        rolled_out()
        assert shell("helm test plait --logs").count("stored and delivered") == 3
        status = self._status()
        assert status["cluster_id"] == before
        assert {(each["rack"], each["version"]) for each in status["nodes"]} == {(ZONE, plait.__version__)}
        outside = AdminClient(kafka_config(f"{NODE_IP}:30100", *self._login))
        brokers = outside.list_topics(timeout=60).brokers.values()
        assert sorted(f"{each.host}:{each.port}" for each in brokers) == values["kafkaExternal"]["addresses"][:3]
        for login in {"token": pod_token()}, {"user": "app", "password": "a-first-password"}:
            with plait.blocking.connect(HOST, tls_ca=self._login[1], **login) as client:
                client.queue("declared", create=False).publish(b"kept")

    def upgrade_without_a_change(self):
        with no_disruption():
            upgrade("")

    def refuse_to_turn_logins_off(self):
        with pytest.raises(AssertionError, match="cannot be turned off"):
            upgrade("--set insecure=true,issuers=null --no-hooks")

    def scale_to_five(self):
        before = pod_ids()
        upgrade("--set replicas=5")
        self._settle(5)
        assert before.items() <= pod_ids().items(), "scaling restarted a pod"
        assert "no changes" in shell("kubectl logs job/plait-definitions")

    def scale_to_three(self):
        upgrade("--set replicas=3")
        assert len(self._status()["nodes"]) == 3
        self._settle(3)

    def reuse_a_volume_and_roll_back(self):
        upgrade("--set replicas=4")
        self._settle(4)
        shell("helm rollback plait --timeout=10m")
        self._settle(3)

    def evict_a_pod(self):
        def evict(pod):
            body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
            return shell(f"kubectl create --raw=/api/v1/namespaces/default/pods/{pod}/eviction -f -", body, False)

        before = pod_ids()["plait-1"]
        wait_until(lambda: "Success" in evict("plait-1"), "the eviction")
        assert "disruption budget" in evict("plait-2")
        wait_until(lambda: pod_ids().get("plait-1", before) != before, "a new pod")
        self._settle(3)

    def replace_a_lost_volume_during_a_restart(self):
        shell("kubectl delete pvc data-plait-0 --wait=false; kubectl delete pod plait-0 --grace-period=1")
        wait_until(lambda: "plait node drain 1" in shell("kubectl logs plait-0", check=False), "the refusal")
        before = pod_ids()["plait-2"]
        shell("kubectl delete pod plait-2 --wait=false")  # as a rolling update begins
        time.sleep(15)
        assert pod_ids()["plait-2"] == before
        assert self._status()["missing_nodes"] == [1]
        shell("""kubectl exec plait-1 -- plait node drain 1
            kubectl delete pod plait-0
            kubectl wait --for=create pod/plait-0
            kubectl wait --for=condition=Ready pod/plait-0 --timeout=10m
            kubectl exec plait-1 -- plait node remove 1 --wait""")
        wait_until(lambda: pod_ids().get("plait-2", before) != before, "the delayed restart")
        self._settle(3)

    def rotate_the_certificates(self):
        before = pod_ids()
        issue_certificates(NODE_IP)
        addresses = [(f"{each}.plait-nodes.default.svc", 4150) for each in before]
        renewed = {Path("first/server.pem").read_text()}
        wait_until(lambda: set(map(ssl.get_server_certificate, addresses)) == renewed, "the new certificate")
        assert pod_ids() == before

    def rotate_the_cluster_secret(self):
        put_secret("plait-cluster-2", f"--from-literal=secret={RANDOM}")
        upgrade("--set secrets.cluster=plait-cluster-2,secrets.previousCluster=plait-cluster")
        upgrade("--set secrets.previousCluster=")
        shell("kubectl delete secret plait-cluster")
        self._settle(3)

    def restore_into_a_new_release(self):
        loads, self.loads = self.loads, []
        for each in loads:
            each.stop()
        print(f"all {sum(len(each.confirmed) for each in loads):,} confirmed messages were delivered")
        last = self._status()["archives"][0]["checkpoint"]
        wait_until(lambda: self._status()["archives"][0]["checkpoint"] >= last + 2, "two more checkpoints")
        source = f"{Minio.url}/{self._status()['cluster_id']}"
        shell("helm uninstall plait")
        notes = shell(f"helm install second {CHART} {SMALL} -f -", json.dumps({"archive": ARCHIVE, "shards": 2}))
        shell(
            notes.partition("Create them:")[2].replace("Check the cluster:", "").partition("Open the console")[0]
        )
        shell(f"kubectl exec second-0 -- plait restore {source} --no-pause-expiry")
        events = shell("kubectl exec second-0 -- plait consume events")
        assert sorted(events.encode().split()) == sorted(loads[-1].received)
        assert shell("kubectl exec second-0 -- plait consume declared").split() == ["kept", "kept"]
        with pytest.raises(plait.AuthenticationFailed):
            plait.blocking.connect("second.default.svc", tls_ca="secrets/ca.pem").list()
        shell("helm uninstall second")


class OpenSteps:
    """A cluster without logins."""

    network = IPV4
    loads = ()

    def install_the_released_chart(self):
        shell(f"helm install trial {released_chart()} {SMALL} --set insecure=true,image=plait:released --wait")
        with plait.blocking.connect("trial.default.svc") as client:
            assert len(client.cluster_status()["nodes"]) == 3
            for name in "kept", "pruned":
                client.queue(name).publish(name)

    def upgrade_with_the_released_values(self):
        shell(f"helm upgrade trial {CHART} {SMALL} --reuse-values --wait; helm test trial")

    def force_one_revision(self):
        flags = """--set apply.prune=true --set-json 'apply.definitions="queues: {kept: }"'"""
        with pytest.raises(AssertionError, match="needs --force"):
            upgrade(flags, "trial")
        upgrade(f"{flags} --set apply.forceAtRevision=4", "trial")
        assert "forced, although queues/pruned" in shell("kubectl logs job/trial-definitions")

    def force_one_version_once(self):
        def create_an_unlisted_queue():
            with plait.blocking.connect("trial.default.svc") as client:
                client.queue("unlisted").publish(b"lost")

        create_an_unlisted_queue()
        with pytest.raises(AssertionError, match="needs --force") as refusal:
            upgrade("", "trial")
        upgrade(f"--set apply.forceVersion={version_to_force(refusal.value)}", "trial")
        create_an_unlisted_queue()
        with pytest.raises(AssertionError, match="used already"):
            upgrade("", "trial")
        shell("kubectl delete configmap trial-forced")
        upgrade("", "trial")
        upgrade("--set apply.forceVersion=", "trial")

    def recover_a_lost_majority_after_a_false_start(self):
        guide = (ROOT / "docs/operations/kubernetes.md").read_text()
        recover = re.search(r"(?s)kubectl run plait-recover.*?(?=```)", guide)[0]
        stop("trial")
        shell(
            recover.replace("IMAGE", "plait:current")
            .replace("data-plait", "data-trial")
            .replace("dry-run", "yes"),
            "",
        )
        shell("kubectl delete pvc data-trial-0 data-trial-2")
        shell(f"helm upgrade trial {CHART} --reset-then-reuse-values --set replicas=3 --no-hooks")
        wait_until(
            lambda: "omit --initial" in shell("kubectl logs trial-1", check=False), "the survivor's refusal"
        )
        stop("trial")
        shell("kubectl delete pvc data-trial-0 data-trial-2")
        upgrade("--set replicas=3,recoveredFrom=1", "trial")
        assert "--force" not in shell("helm get hooks trial")
        assert shell("kubectl exec trial-0 -- plait consume kept").split() == ["kept"]
