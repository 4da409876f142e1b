"""What the tests of the Helm chart share."""

import pytest
import yaml

from plait.config.settings import load
from plait.kubernetes.prepare import prepare
from tests.compare import install
from tests.kubernetes.chart import render

needs_helm = pytest.mark.skipif(
    not (install.cache() / "helm").exists(), reason="`python -m tests.kubernetes.chart` installs Helm"
)
EVERYTHING = {
    "replicas": 5,
    "shards": 2,
    "protocols": {"sqs": False},
    "secrets": {"cluster": "new", "previousCluster": "old"},
    "certManager": {"issuer": {"name": "clients"}, "peerIssuer": {"name": "nodes"}},
    "hosts": ["broker.example.com", "192.0.2.1"],
    "storage": {"size": "1Ti", "className": "fast"},
    "zones": {"enabled": True},
    "kafkaExternal": {"addresses": [f"k{n}.example.com:9094" for n in range(5)], "annotations": {"dns": "{host}"}},
    "archive": {"url": "s3://bucket/a: b", "credentialsSecret": "store", "keySecret": "123"},
    "apply": {"definitions": {"topics": {"no": {"retention_ms": 2**50}}}, "passwordsSecret": "p", "prune": True},
    "issuers": {"sso": {"url": "https://sso.example.com", "audience": "plait"}},
    "networkPolicy": {"from": [{"namespaceSelector": {}}]},
    "prometheus": {"podMonitor": True, "rules": True, "loginSecret": "prometheus-login"},
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "podLabels": {"team": "a"},
    "extraArgs": ["--log-level=debug"],
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
}


def objects(values, name="mq"):
    found = filter(None, yaml.load_all(render(values, "--namespace=shop", name=name), yaml.CSafeLoader))
    return {(each["kind"], each["metadata"]["name"]): each for each in found}


def settings_of(found, pod, folder):
    spec = found["StatefulSet", "mq"]["spec"]["template"]["spec"]
    variables = {each["name"]: each.get("value") for each in spec["initContainers"][0]["env"]}
    prepare(folder, folder / "plait.toml", variables | {"POD_NAME": pod, "ZONE_LABEL": ""})
    text = "\n".join(spec["containers"][0]["args"]).replace("/run/plait/pod", str(folder))
    return load(text.replace("$(POD_NAME)", pod).replace("$(POD_NAMESPACE)", "shop").splitlines(), {})


def pods(found):
    """Return each pod or pod template, by the name of its object."""
    return {
        name: manifest["spec"].get("template", manifest)
        for (kind, name), manifest in found.items()
        if kind in ("StatefulSet", "Job", "Pod")
    }


def container(found, name):
    return pods(found)[name]["spec"]["containers"][0]
