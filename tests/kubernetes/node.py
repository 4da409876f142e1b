"""A real control plane and kubelet on one node, with DNS, Services and local volumes."""

import json
import os
import secrets
import subprocess
import time

import trustme

from plait.wire.addresses import join_address
from tests.compare import install
from tests.compare.processes import Processes
from tests.kubernetes.isolation import NODE

ZONE = "zone-a"
VOLUMES = 40
WAIT_S = 600
CONTAINERD = """\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "plait:pause"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{}"
"""
BRIDGE = {
    "cniVersion": "0.4.0",
    "name": "pods",
    "type": "bridge",
    "bridge": "cni0",
    "isDefaultGateway": True,
    "hairpinMode": True,
}
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "featureGates": {"KubeletInUserNamespace": True},
    "clusterDomain": "cluster.local",
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "1Gi"},
    "syncFrequency": "10s",
    "volumePluginDir": "/var/lib/kubelet/volume-plugins",
}


def shell(command, given=None, check=True):
    done = subprocess.run(
        ["bash", "-euc", command], input=given, capture_output=True, text=True, timeout=2 * WAIT_S
    )
    assert not (check and done.returncode), f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout if check else done.stdout + done.stderr


def wait_until(condition, what):
    deadline_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline_s, f"timed out waiting for {what}"
        time.sleep(1)


def start(work, images, network):
    """Afterwards, kubectl and helm are on PATH and reach the cluster."""
    os.environ["PATH"] = f"{install.helm().parent}:{install.kubernetes()}:{os.environ['PATH']}"
    os.environ |= {"KUBECONFIG": str(work / "kubeconfig"), "KUBECACHEDIR": str(work / "cache")}
    processes = Processes(work / "kubernetes")
    _write_files(processes.folder, network)

    def spawn(command):
        processes.spawn(*command.split())

    spawn("containerd --config=containerd.toml")
    spawn("etcd --data-dir=/var/lib/etcd --unsafe-no-fsync")
    spawn(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={network.node_ip}
        --service-cluster-ip-range={network.services} --tls-cert-file=api.pem --tls-private-key-file=api.pem
        --token-auth-file=tokens --authorization-mode=RBAC --kubelet-preferred-address-types=InternalIP
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file=api.pem
        --service-account-signing-key-file=api.pem""")
    processes.wait_until(lambda: os.path.exists("/run/containerd/containerd.sock"), "containerd")
    for each in images:
        shell(f"ctr -n k8s.io images import {each}")
    wait_until(lambda: shell("kubectl get --raw=/readyz", check=False) == "ok", "the API server")
    login = f"--kubeconfig={os.environ['KUBECONFIG']}"
    spawn(f"""kube-controller-manager {login} --leader-elect=false --root-ca-file=ca.pem
        --flex-volume-plugin-dir={KUBELET["volumePluginDir"]}""")
    spawn(f"kube-scheduler {login} --leader-elect=false")
    spawn(
        f"kubelet {login} --config=kubelet.json --node-ip={network.node_ip} "
        f"--node-labels=topology.kubernetes.io/zone={ZONE}"
    )
    spawn(f"kube-proxy {login} --conntrack-max-per-core=0 --cluster-cidr={network.pods}")
    spawn("coredns")
    shell("kubectl create -f -", "".join(json.dumps(_volume(number)) for number in range(VOLUMES)))
    processes.wait_until(lambda: time.sleep(1) or " Ready" in shell("kubectl get nodes"), "the node")


def _write_files(folder, network):
    authority, token = trustme.CA(), secrets.token_hex()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    certificate = authority.issue_cert(network.node_ip, network.api_ip, "kubernetes.default.svc")
    certificate.private_key_and_cert_chain_pem.write_to_path(folder / "api.pem")
    files = {
        "tokens": f"{token},admin,admin,system:masters",
        "containerd.toml": CONTAINERD.format(folder / "cni"),
        "cni/bridge.conf": json.dumps(BRIDGE | {"ipam": {"type": "host-local", "subnet": network.pods}}),
        "kubelet.json": json.dumps(KUBELET | {"clusterDNS": [network.node_ip]}),
        # The template stands in for the servers outside, which know no name of this cluster.
        "Corefile": f"cluster.local {{\nkubernetes {{\nkubeconfig {os.environ['KUBECONFIG']} test\n}}\n}}\n"
        ". {\ntemplate ANY ANY {\nrcode NXDOMAIN\n}\n}\n",
    }
    (folder / "cni").mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    shell(f"""kubectl config set-cluster test --server=https://{join_address(network.node_ip, 6443)}
        kubectl config set-cluster test --certificate-authority={folder}/ca.pem
        kubectl config set-credentials admin --token={token}
        kubectl config set-context test --cluster=test --user=admin
        kubectl config use-context test""")


def _volume(number):
    os.makedirs(path := f"/var/lib/volumes/{number}")
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}
    spec = {
        "capacity": {"storage": "10Gi"},
        "accessModes": ["ReadWriteOnce"],
        "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{number}"}, "spec": spec}
