"""Mistakes in the nodes' set-up that only a client or a peer would notice, for the cluster's status.

Each node checks itself (server/self_check.py), and reports a `NodeSetup`. This compares those reports.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec import Struct

from cluster.model.nodes import Node
from node.raft_groups.client_tls import ClientTls, with_incomplete_chains
from plait.wire.addresses import join_address

LISTED_PROBLEMS = 12
VALUE_CHARACTERS_MAX = 200
AUTHORITY = "the CA of --tls-cert"
SECRET = "fingerprint of the cluster secret"
_CREDENTIAL_FIXES = {
    AUTHORITY: "use the same CA on every node, with its intermediates, or finish replacing the CA",
    SECRET: "give every node the same secret, and keep any previous one until then",
}


class Problem(Struct, frozen=True):
    cause: str
    fix: str


class Advertised(Struct, frozen=True):
    host: str
    port: int
    is_local: bool
    """Whether it is a loopback address, although other nodes reach this one over a network."""
    may_be_shared: bool = False
    """Whether any node can serve those who connect there, so that it may be a load balancer's."""


class Unreachable(NamedTuple):
    """A node to which the reporting one has no link."""

    node: int
    refusal: str
    """Why their last handshake was refused, or ""."""


class NodeSetup(Struct):
    problems: list[Problem] = []
    shared: dict[str, str] = {}
    """What all nodes should have in common, by a name for the operator."""
    advertised: dict[str, Advertised] = {}
    """The addresses to which the node sends its clients and peers, by the flag that sets each."""
    peer_host: str = ""
    fixes: dict[str, str] = {}
    """What to do about a difference in `shared`, where that is not obvious."""
    is_pure_python: bool = False
    client_tls: ClientTls | None = None
    secret_fingerprint: str = ""
    unreachable: list[Unreachable] = []
    reachable: list[int] = []


class SetupProblem(Struct, frozen=True):
    nodes: list[int]
    """The hosts to change."""
    cause: str
    fix: str


class _Finding(NamedTuple):
    host: int
    problem: Problem


_INCOMPLETE_CHAIN = Problem("the --tls-cert lacks an intermediate that other nodes send", "append it to that file")


def find_problems(nodes: Sequence[Node], setups: Mapping[int, NodeSetup]) -> list[SetupProblem]:
    """`setups` has the report of each node that has sent one, by its id. A host's shards share their settings."""
    reporting = [node for node in nodes if node.node_id in setups]
    of_hosts = {node.host_id: setups[node.node_id] for node in reporting if node.shard == 0}
    own = [_Finding(node.host_id, problem) for node in reporting for problem in setups[node.node_id].problems]
    hosts_by_problem: dict[Problem, set[int]] = defaultdict(set)
    incomplete = with_incomplete_chains(
        {host: each.client_tls for host, each in of_hosts.items() if each.client_tls}
    )
    findings = (
        *own,
        *_broken_links(nodes, setups),
        *_misleading_addresses(of_hosts),
        *(_Finding(host, _INCOMPLETE_CHAIN) for host in incomplete),
        *_differences(of_hosts, incomplete),
    )
    for host, problem in findings:
        hosts_by_problem[problem].add(host)
    return [SetupProblem(sorted(hosts), each.cause, each.fix) for each, hosts in hosts_by_problem.items()]


def _broken_links(nodes: Sequence[Node], setups: Mapping[int, NodeSetup]) -> Iterator[_Finding]:
    """Find the nodes that run and yet have no link. Partitions may look healthy until a third node stops."""
    host_of = {node.node_id: node.host_id for node in nodes}
    for node, setup in setups.items():
        for other, refusal in setup.unreachable:
            if node not in host_of or other not in host_of:
                continue
            cause = f"no link to node {host_of[other]}"
            if refusal:
                yield _Finding(host_of[node], Problem(cause, refusal))
            elif _runs_without_link(other, node, setups):
                fix = "check the firewall and --peer-tls-ca on both, and stop no other node until then"
                yield _Finding(host_of[node], Problem(f"{cause}, which is running", fix))


def _runs_without_link(node: int, reporter: int, setups: Mapping[int, NodeSetup]) -> bool:
    """A node that has reported must confirm it, since it may have just started. Otherwise a third node tells."""
    if node in setups:
        return any(each.node == reporter for each in setups[node].unreachable)
    return any(node in setup.reachable for setup in setups.values())


def _misleading_addresses(setups: Mapping[int, NodeSetup]) -> Iterator[_Finding]:
    """Find addresses that lead to another node, or on a client's machine to none."""
    for host, setup in setups.items():
        for flag, address in setup.advertised.items():
            fix = f"set {flag} to an address that leads only to this node"
            for other_host, other in setups.items():
                others = other.advertised.get(flag)
                if others is None or other_host == host:
                    continue
                is_other_machine = other.peer_host != setup.peer_host
                # Distinct loopback ports are how Docker publishes a cluster on one machine.
                if address.is_local and is_other_machine and (address == others or not others.is_local):
                    cause = f"it advertises {address.host}, which works only for clients on its own machine"
                    yield _Finding(host, Problem(cause, fix))
                elif address != others or (is_other_machine and address.host == setup.peer_host):
                    continue
                elif is_other_machine and address.host == other.peer_host:
                    yield _Finding(host, Problem(f"it advertises the address of node {other_host}", fix))
                elif not address.may_be_shared:
                    cause = f"several nodes advertise {join_address(address.host, address.port)}"
                    yield _Finding(host, Problem(cause, fix))


def _compared_values(setup: NodeSetup, has_whole_chain: bool) -> dict[str, str]:
    values = dict(setup.shared)
    if setup.client_tls is not None and setup.client_tls.authority and has_whole_chain:
        values[AUTHORITY] = setup.client_tls.authority
    if setup.secret_fingerprint:
        values[SECRET] = setup.secret_fingerprint
    return values


def _differences(setups: Mapping[int, NodeSetup], incomplete_chains: set[int]) -> Iterator[_Finding]:
    """Blame the hosts that differ from the most common value. An older node may not report every name."""
    hosts_by_value: dict[str, dict[str, list[int]]] = defaultdict(lambda: defaultdict(list))
    for host, setup in sorted(setups.items()):
        for name, value in _compared_values(setup, has_whole_chain=host not in incomplete_chains).items():
            hosts_by_value[name][value[:VALUE_CHARACTERS_MAX]].append(host)
    for name, by_value in hosts_by_value.items():
        usual, *unusual = sorted(by_value, key=lambda value: -len(by_value[value]))
        for value in unusual:
            cause = f"{name}: {value} here, but {usual} on node {by_value[usual][0]}"
            for host in by_value[value]:
                fix = (_CREDENTIAL_FIXES | setups[host].fixes).get(name, "make that the same on every node")
                yield _Finding(host, Problem(cause, fix))
