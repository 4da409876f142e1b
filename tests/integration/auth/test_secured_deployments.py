"""The secured Compose, Kubernetes and systemd files, with the secrets that deploy/make-secrets creates."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import kubernetes_validate
import pytest
import yaml

import plait
import plait.blocking
from plait.config.settings import Settings, fields, load
from plait.kubernetes.prepare import prepare
from server.startup.certificates import client_certificate
from server.startup.plan import plan_startup
from tests.compat.processes import wait_until
from tests.integration.brokers import ROOT, page
from tests.integration.clusters import free_port
from tests.integration.secured import running
from tests.unit.deploy import compose_helpers, kubernetes_helpers

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="deploy/make-secrets needs openssl")


@pytest.fixture(scope="module")
def secrets(tmp_path_factory):
    folder = tmp_path_factory.mktemp("secrets")
    kept = set()
    for _ in ("create", "renew"):
        subprocess.run([ROOT / "deploy/make-secrets", folder, "127.0.0.1", "*.plait-nodes.shop.svc"], check=True)
        kept |= {(folder / name).read_text() for name in ("admin-password", "cluster-secret", "archive-key")}
    assert len(kept) == 3
    return folder


@pytest.mark.parametrize("mistake", ["rm ca.key", "rm peer-ca.pem", "cp peer-ca.pem ca.pem"])
def test_a_folder_with_half_a_ca_stays_unchanged(secrets, tmp_path, mistake):
    folder = shutil.copytree(secrets, tmp_path / "secrets")
    subprocess.run(mistake.split(), cwd=folder, check=True)
    before = {file.name: file.read_bytes() for file in folder.iterdir()}
    done = subprocess.run([ROOT / "deploy/make-secrets", folder, "127.0.0.1"], capture_output=True, check=False)
    assert (done.returncode, b"ca.key" in done.stderr) == (1, True)
    assert {file.name: file.read_bytes() for file in folder.iterdir()} == before


def test_cas_with_the_same_name_are_told_apart(secrets, tmp_path):
    subprocess.run([ROOT / "deploy/make-secrets", tmp_path, "127.0.0.1"], check=True)
    first, second = (
        client_certificate(Settings(tls_cert=f"{folder}/server.pem", tls_key=f"{folder}/server.key"))
        for folder in (secrets, tmp_path)
    )
    assert first.contexts.issuers != second.contexts.issuers


def compose(secrets):
    override = yaml.safe_load((ROOT / "deploy/compose/secure.yml").read_text())
    assert tuple(override["services"]) == compose_helpers.NODES
    service = override["services"]["node1"]
    variables = compose_helpers.variables("node1") | service["environment"]
    assert set(variables) <= compose_helpers.KNOWN
    mounted = {
        f"/run/secrets/{name}": str(secrets / override["secrets"][name]["file"].removeprefix("secrets/"))
        for name in service["secrets"]
    }
    variables = {name: mounted.get(value, compose_helpers.filled(value)) for name, value in variables.items()}
    return load([], variables), variables


def kubernetes(secrets):
    [file] = yaml.safe_load((ROOT / "deploy/kustomization.yaml").read_text())["resources"]
    [manifest] = [
        e for e in yaml.safe_load_all((ROOT / "deploy" / file).read_text()) if e["kind"] == "StatefulSet"
    ]
    kubernetes_validate.validate(manifest, kubernetes_helpers.VERSIONS[-1], strict=True)
    pod = manifest["spec"]["template"]["spec"]
    [container] = pod["containers"]
    documented = {
        "plait-cluster": {"secret": "cluster-secret"},
        "plait-admin": {"password": "admin-password"},
        "plait-tls": {"tls.crt": "server.pem", "tls.key": "server.key", "ca.crt": "ca.pem"},
        "plait-peer-tls": {"tls.crt": "peer.pem", "tls.key": "peer.key", "ca.crt": "peer-ca.pem"},
    }
    mounts = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    variables = [f"{each['name']}={each['value']}" for each in container["env"] if "value" in each]
    command = (
        "\n".join([*container["args"], *variables])
        .replace("$(POD_NAME)", "plait-0")
        .replace("$(POD_NAMESPACE)", "shop")
    )
    prepare(secrets, secrets / "pod.toml", {"POD_NAME": "plait-0"})
    command = command.replace(f"{mounts['pod']}/plait.toml", str(secrets / "pod.toml"))
    for volume in pod["volumes"][1:]:
        for key, file in documented[volume["secret"]["secretName"]].items():
            command = command.replace(f"{mounts[volume['name']]}/{key}", str(secrets / file))
    lines, count = command.splitlines(), len(container["args"])
    return load(lines[:count], {}), dict(line.split("=") for line in lines[count:])


def systemd(secrets):
    text = (ROOT / "deploy/systemd/plait-secure.toml").read_text().replace("#archive", "archive")
    (secrets / "plait.toml").write_text(text.replace('"/etc/plait', f'"{secrets}'))
    return load(["--config", str(secrets / "plait.toml")], {}), {}


SETUPS = pytest.mark.parametrize("setup", [compose, kubernetes, systemd])


@SETUPS
def test_setup_needs_no_insecure_flag(setup, secrets):
    settings, _ = setup(secrets)
    plan = plan_startup(settings)
    assert not settings.insecure
    assert plan.client_certificate
    assert plan.peer_certificate
    assert plan.admin_hash


@pytest.mark.verify
@SETUPS
def test_cluster_runs_on_loopback_with_the_setups_security_settings(setup, secrets, tmp_path):
    settings, variables = setup(secrets)
    security = [field for field in fields() if re.search("tls|secret|password", field.key)]
    flags = [f"{field.flag}={value}" for field in security if (value := getattr(settings, field.key))]
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    with ExitStack() as stack:
        brokers = [
            stack.enter_context(running(tmp_path / str(n), "--peer", peer, "--initial", ",".join(peers), *flags))
            for n, peer in enumerate(peers)
        ]
        first, _, last = (broker.address() for broker in brokers)
        login = f"plaits://admin:{(secrets / 'admin-password').read_text().strip()}@"
        with plait.blocking.connect(login + first, tls_ca=secrets / "ca.pem") as client:
            client.queue("jobs").publish(b"hello")
        with plait.blocking.connect(login + last, tls_ca=secrets / "ca.pem") as client:
            assert [each.name for each in client.list()] == ["jobs"]
        if variables:  # those that `exec ... plait` gets
            scheme, _, address = variables["PLAIT_SERVER"].partition("://")
            assert address in ("127.0.0.1:4150", "plait-0.plait-nodes.shop.svc:4150")
            variables = os.environ | variables | {"PLAIT_SERVER": f"{scheme}://{first}"}
            subprocess.run([sys.executable, "-m", "plait", "cluster", "status"], env=variables, check=True)
        with pytest.raises(plait.AuthenticationFailed):
            plait.blocking.connect(first, tls_ca=secrets / "ca.pem").list()
        wait_until(lambda: page(f"http://{brokers[0].address('http')}/readyz")[0] == 200, "readiness")
