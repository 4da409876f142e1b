"""What the scenarios of scripts/kubernetes-check share."""

import json
import re
import ssl
from contextlib import contextmanager
from pathlib import Path

import pika

from tests.kubernetes import images
from tests.kubernetes.node import shell

HOST = "plait.default.svc"
CA = Path("first/ca.pem")
RANDOM = '"$(openssl rand -base64 32)"'
TLS_SECRETS = {
    "plait-tls": "tls.crt=first/server.pem,tls.key=first/server.key,ca.crt=first/ca.pem",
    "plait-peer-tls": "tls.crt=first/peer.pem,tls.key=first/peer.key,ca.crt=first/peer-ca.pem",
}
POD_ISSUER = {
    "url": "https://kubernetes.default.svc",
    "audience": "plait",
    "kubernetes": True,
    "users": [["system:serviceaccount:default:default", "app"]],
}


def put_secret(name, source):
    shell(f"kubectl create secret generic {name} {source} --dry-run=client -o json | kubectl apply -f -")


def issue_certificates(node_ip):
    shell(f"deploy/make-secrets first plait {HOST} '*.plait-nodes.default.svc' {node_ip}")
    for name, files in TLS_SECRETS.items():
        put_secret(name, f"--from-file={files}")


def create_secrets(node_ip):
    """Return the administrator's password and the path of the CA."""
    issue_certificates(node_ip)
    put_secret("plait-admin", "--from-file=password=first/admin-password")
    put_secret("plait-cluster", f"--from-literal=secret={RANDOM}")
    return Path("first/admin-password").read_text().strip(), CA.absolute()


def released_chart():
    return images.extract(images.RELEASE, Path("released").absolute()) / "deploy/helm/plait"


def rolled_out(name="plait"):
    shell(f"kubectl rollout status statefulset/{name} --timeout=10m")


def pod_ids():
    pods = json.loads(shell("kubectl get pods -l app.kubernetes.io/name=plait -o json"))["items"]
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}


def pod_token():
    return shell("kubectl create token default --audience=plait").strip()


def version_to_force(refusal):
    return re.search(r"apply\.forceVersion=(\w+)", str(refusal))[1]


@contextmanager
def no_disruption():
    """Check that the block replaces no pod, writes no Secret, and closes no connection of a token's holder."""
    pods = pod_ids()
    secrets = _secret_versions()
    connections = [_connect_with_token(f"{pod}.plait-nodes.default.svc") for pod in pods]
    yield
    for connection in connections:
        connection.channel()  # pika does not reconnect
        connection.close()
    assert pod_ids() == pods
    assert _secret_versions() == secrets, f"{secrets} became {_secret_versions()}"


def _secret_versions():
    secrets = json.loads(shell("kubectl get secrets --field-selector=type=Opaque -o json"))["items"]
    return {secret["metadata"]["name"]: secret["metadata"]["resourceVersion"] for secret in secrets}


def _connect_with_token(host):
    tls = pika.SSLOptions(ssl.create_default_context(cafile=CA), host)
    login = pika.PlainCredentials("", pod_token())
    parameters = pika.ConnectionParameters(host, 5672, credentials=login, ssl_options=tls, heartbeat=0)
    return pika.BlockingConnection(parameters)
