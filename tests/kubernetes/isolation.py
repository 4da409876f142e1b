"""Linux namespaces in which a Kubernetes node cannot reach or change the machine around it."""

import os
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path

from tests.compare.install import run


@dataclass(frozen=True)
class Network:
    node_ip: str
    api_ip: str
    pods: str
    services: str


IPV4 = Network("10.244.0.1", "10.96.0.1", pods="10.244.0.0/24", services="10.96.0.0/24")
IPV6 = Network("fd00:244::1", "fd00:96::1", pods="fd00:244::/64", services="fd00:96::/112")
NODE = "node"
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""The kubelet would set these for the whole machine, so it is shown files that have them already."""


def run_isolated(command):
    """Run a command in new namespaces and in cgroups below this process's. All its processes end with it."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    groups = []
    for path, kind, options in _cgroup_mounts():
        key = "" if kind == "cgroup2" else next(each for each in own if each.split(",")[0] in options.split(","))
        groups.append(group := Path(path + own[key], f"plait-check-{os.getpid()}"))
        group.mkdir()
        for name in ("cpuset.cpus", "cpuset.mems") if key == "cpuset" else ():
            (group / name).write_text((group.parent / name).read_text())

    def enter():
        for group in groups:
            (group / "cgroup.procs").write_text("0")

    namespaces = (
        "--net",
        "--pid",
        "--mount",
        "--uts",
        "--ipc",
        "--cgroup",
        "--fork",
        "--mount-proc",
        "--kill-child",
    )
    reaper = "bash", "-c", '"$@"; exit', "reaper"
    try:
        return subprocess.run(
            ["setpriv", "--pdeathsig=KILL", "unshare", *namespaces, *reaper, *command], preexec_fn=enter
        ).returncode
    finally:
        for folder, _, _ in (each for group in groups for each in os.walk(group, topdown=False)):
            with suppress(OSError):
                os.rmdir(folder)


def set_up(work, network):
    """Give the new namespaces private directories, and a network without a route out."""
    assert os.getppid() == 1, "this must run under run_isolated"
    cgroups = _cgroup_mounts()
    run("umount", "--recursive", "/sys/fs/cgroup")
    run("mount", "-t", "sysfs", "sysfs", "/sys")
    run("mount", "-t", "tmpfs", "tmpfs", "/sys/fs/cgroup")
    for path, kind, options in cgroups:
        run("mount", "--mkdir", "-t", kind, "-o", options, kind, path)
    files = {f"/proc/sys/{name}": value for name, value in KERNEL_SETTINGS.items()}
    files["/etc/resolv.conf"] = f"nameserver {network.node_ip}\nsearch cluster.local\noptions ndots:5"
    for path in filter(os.path.exists, files):
        (own := work / os.path.basename(path)).write_text(f"{files[path]}\n")
        run("mount", "--bind", own, path)
    for path in "/run", "/var/lib", "/var/log":
        (own := work / os.path.basename(path)).mkdir()
        run("mount", "--bind", own, path)
    run("mount", "--make-rshared", "/")
    run("hostname", NODE)
    if network == IPV6:  # otherwise the bridge's address is unusable until it has been probed for duplicates
        Path("/proc/sys/net/ipv6/conf/default/accept_dad").write_text("0")
    for command in (
        "link set lo up",
        "link add cni0 address 02:00:00:00:00:01 type bridge",
        f"address add {network.node_ip}/{ip_network(network.pods).prefixlen} dev cni0",
        "link set cni0 up",
        f"route add {network.services} dev cni0",
    ):
        run("ip", *command.split())


def _cgroup_mounts():
    mounts = (line.split()[1:4] for line in Path("/proc/mounts").read_text().splitlines())
    return [each for each in mounts if each[1] in ("cgroup", "cgroup2")]
