"""Network namespaces whose links can be delayed, cut and measured. Needs root.

A cut link drops packets silently, so TCP backs off as on a real network.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
from itertools import count

from tests.chaos.cloud.c_programs import compiled, shared
from tests.compare.processes import CompareFailed, Processes

CLONE_NEWNET = 0x4000_0000
TUNSETIFF = 0x4004_54CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
MTU_BYTES = 9_000
"""As within a cloud's region."""
QUEUE_PACKETS = 10_000

_subnets = count()


class _Link(ctypes.Structure):
    _fields_ = (("delay_ns", ctypes.c_int64), ("is_cut", ctypes.c_int64), ("carried_bytes", ctypes.c_int64))


def isolate() -> None:
    """Move this thread, and all that it starts later, into a network with no route out. Install peers first."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise CompareFailed(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}. Run as root.")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


class Network:
    """Hosts 0 to `nodes - 1` get a namespace each. The host `clients` is the caller's own; see `isolate`."""

    def __init__(self, processes: Processes, nodes: int) -> None:
        self.clients = nodes
        self.hosts = range(nodes + 1)
        self._subnet = next(_subnets)
        self._holders = [_hold_namespace(processes) for _ in range(nodes)]
        self._links, file = shared(_Link * len(self.hosts) ** 2)
        devices = [self._attach(host) for host in self.hosts]
        processes.spawn(compiled("router", processes.folder), file, *devices, pass_fds=devices)
        for device in devices:
            os.close(device)

    def ip(self, host: int) -> str:
        return f"198.18.{self._subnet}.{host + 1}"  # reserved for benchmarks

    def on(self, host: int) -> list[str]:
        """Return the prefix of a command that runs on this host."""
        if host == self.clients:
            return []
        return ["nsenter", f"--net=/proc/{self._holders[host]}/ns/net"]

    def set_round_trip(self, host: int, other: int, round_trip_ms: float) -> None:
        for link in self._between(host, other):
            link.delay_ns = round(round_trip_ms * 1e6 / 2)

    def set_cut(self, host: int, other: int, is_cut: bool) -> None:
        for link in self._between(host, other):
            link.is_cut = is_cut

    def carried_bytes(self, host: int, other: int) -> int:
        """Return the size of all IP packets so far, in both directions."""
        return sum(link.carried_bytes for link in self._between(host, other))

    def _between(self, host: int, other: int) -> tuple[_Link, _Link]:
        width = len(self.hosts)
        return self._links[host * width + other], self._links[other * width + host]

    def _attach(self, host: int) -> int:
        """Give a host its device, and return the descriptor of the router's end."""
        name = f"net{self._subnet}host{host}"
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
        if host != self.clients:
            self._configure(self.clients, f"link set {name} netns {self._holders[host]}")
        self._configure(
            host,
            "link set lo up",
            f"addr add {self.ip(host)}/24 dev {name}",
            f"link set {name} up mtu {MTU_BYTES} txqueuelen {QUEUE_PACKETS}",
        )
        return device

    def _configure(self, host: int, *commands: str) -> None:
        subprocess.run([*self.on(host), "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _hold_namespace(processes: Processes) -> int:
    """Return the id of a process that keeps a new namespace alive."""
    own = os.readlink("/proc/thread-self/ns/net")
    pid = processes.spawn("unshare", "--net", "sleep", "infinity").pid
    processes.wait_until(lambda: os.readlink(f"/proc/{pid}/ns/net") != own, "a network namespace")
    return pid
