"""The chart's hooks: `python -m plait.kubernetes.hooks HOOK SERVICE ARGUMENT...`, logged in like the CLI.

SERVICE is the headless Service, NAME-nodes.NAMESPACE.svc. The pods, and so the nodes, are named NAME-0 and up.

The rule: a pod is removed only after its node has handed over all replicas, and is restarted only while the other
nodes are ready. A cluster that has no majority, or does not answer, may still be restarted, since that may repair
it. `before_stop` also gives up at its time limit.
"""

from __future__ import annotations

import math
import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from subprocess import STDOUT
from typing import Any
from uuid import uuid4

import trio

from plait import AuthenticationFailed, PlaitError, TimedOut, TlsFailed, UnsupportedVersion, __version__, connect
from plait.wire.addresses import STALE_ADDRESS_MS

Status = dict[str, Any]
"""The result of `Client.cluster_status`, or one of its `nodes`. A node is `heard` if it is reachable."""
POLL_S = 1
ASK_S = 15
"""How long a hook waits for one answer from the cluster."""
HEALTHY_WAIT_S = 120
SURPLUS_PODS_MAX = 16
"""How many pods beyond `replicas` are looked up if the cluster does not answer."""


class Hooks:
    def __init__(self, service: str, server: str) -> None:
        self._service = service
        self._server = server
        self._name = service.partition(".")[0].removesuffix("-nodes")

    async def before_upgrade(self, replicas: str) -> None:
        """Remove the nodes whose pods will go, and check that the others can be restarted."""
        count = int(replicas)
        try:
            if not _resolves(self._service):  # no pod exists, so there is nothing to protect
                return
            status = await self._first_status()
        except UnsupportedVersion:
            sys.exit(
                "the cluster is older than version 0.5.0, so it cannot be upgraded pod by pod. Stop all its pods "
                f"with `kubectl scale statefulset {self._name} --replicas 0`, and upgrade again"
            )
        except (PlaitError, trio.TooSlowError) as error:
            # The nodes require TLS, but this Helm revision connects without it.
            if isinstance(error, TlsFailed) and not self._server.startswith("plaits:"):
                sys.exit("this cluster is secured, and cannot return to an open revision")
            surplus_ordinals = range(count, count + SURPLUS_PODS_MAX)
            if any(_resolves(f"{self._name}-{ordinal}.{self._service}") for ordinal in surplus_ordinals):
                sys.exit(f"cannot lower replicas, because the cluster does not answer: {error}")
            print(f"continuing although the cluster does not answer, since the upgrade may repair it: {error}")
            return
        if surplus := self._surplus(status, count):
            async with connect(self._server) as client:
                for node in sorted(surplus, key=lambda node: node["heard"]):  # unreachable nodes first
                    await client.change_node(node["node"], "leaving")
            await self._wait(lambda latest: _describe_each("still has replicas", self._surplus(latest, count)))
        elif not status["has_majority"]:  # the upgrade may be the repair
            return
        # Kubernetes restarts the last pod first, whether or not the others are ready. So wait here until that pod
        # can be spared.
        last_pod = f"{self._name}-{count - 1}"
        cause = await self._wait(lambda latest: why_needed(latest, last_pod), HEALTHY_WAIT_S)
        if cause:
            sys.exit(f"a restart could stop partitions: {cause}. Repair that first, or upgrade with --no-hooks")

    async def before_stop(self, limit_s: str) -> None:
        """Keep this pod's node running while others depend on it, unless the whole release is being deleted."""
        with suppress(PlaitError, trio.TooSlowError), trio.move_on_after(int(limit_s)):
            while not may_stop(await self._status(), os.environ["POD_NAME"]):
                if not _resolves(self._service):  # the Service is gone, so the release is being deleted
                    return
                await trio.sleep(POLL_S)

    async def apply(self, replicas: str, *arguments: str) -> None:
        """Run `plait apply` once all nodes run this hook's version of Plait."""
        await self._wait(lambda latest: self._incomplete(latest, int(replicas)))
        await trio.sleep(POLL_S)  # time for the cluster to turn on the new version's features
        command = [sys.executable, "-m", "plait", "apply", *arguments]
        # The chart passes two hashes of the definitions and flags: the current one, and the one that was last
        # applied with --force.
        version = os.environ.get("DEFINITIONS_VERSION")
        was_forced = version is not None and version == os.environ.get("LAST_FORCED_VERSION")
        if was_forced and "--force" in command:
            # Force only once. If the option stays in the Helm values, it must not delete what was created since.
            command.remove("--force")
        done = await trio.run_process(command, stderr=STDOUT, check=False)
        if done.returncode:
            sys.exit(f"the pods keep running. {self._how_to_force(version, was_forced)}")

    async def test(self, replicas: str) -> None:
        """Check that all nodes are ready, and send a message through each."""
        if cause := await self._wait(lambda latest: self._incomplete(latest, int(replicas)), HEALTHY_WAIT_S):
            sys.exit(cause)
        scheme, separator, _ = self._server.rpartition("://")
        status = await self._status()
        for node in status["nodes"]:
            if not node["heard"]:
                continue
            async with connect(scheme + separator + node["native"]) as client:
                queue = await client.queue(f"helm-test-{uuid4().hex}", exclusive=True)
                await queue.publish(b"test")
                messages = await queue.receive(wait_s=ASK_S)
                if not messages:
                    raise TimedOut(f"{node['name']} did not deliver a message")
                await messages[0].ack()
            print(f"{node['name']} stored and delivered a message")

    def _how_to_force(self, version: str | None, was_forced: bool) -> str:
        if version is None:
            return "In the chart, --force is the value apply.forceAtRevision"
        advice = f"In the chart, --force is the value apply.forceVersion={version}"
        if was_forced:
            return f"{advice}. It was used already; to use it again, delete the ConfigMap {self._name}-forced"
        return advice

    def _surplus(self, status: Status, count: int) -> list[Status]:
        """Return the nodes whose pods go away if only `count` remain."""
        surplus = []
        for node in status["nodes"]:
            ordinal = node["name"].removeprefix(f"{self._name}-")
            if ordinal.isdecimal() and int(ordinal) >= count:
                surplus.append(node)
        return surplus

    def _incomplete(self, status: Status, count: int) -> str:
        """Describe the pods that are not ready with this version, or return "" if all `count` are."""
        ready = {node["name"] for node in status["nodes"] if _is_ready(node) and node["version"] == __version__}
        pods = [f"{self._name}-{ordinal}" for ordinal in range(count)]
        waiting = [{"name": pod} for pod in pods if pod not in ready]
        return _describe_each(f"is not ready with version {__version__}", waiting)

    async def _status(self) -> Status:
        with trio.fail_after(ASK_S):
            async with connect(self._server) as client:
                return await client.cluster_status()

    async def _first_status(self) -> Status:
        """Retry for a while: a new pod may have to wait for its sidecar, or for the network policy to admit it."""
        deadline_s = trio.current_time() + ASK_S
        while True:
            try:
                return await self._status()
            except (AuthenticationFailed, UnsupportedVersion):
                raise
            except PlaitError:
                if trio.current_time() >= deadline_s:
                    raise
            await trio.sleep(POLL_S)

    async def _wait(self, obstacle: Callable[[Status], str], limit_s: float = math.inf) -> str:
        """Poll the status until `obstacle` returns "". Return "" then, or its last text if the time runs out."""
        shown = ""
        with trio.move_on_after(limit_s):
            while True:
                try:
                    cause = obstacle(await self._status())
                    if not cause:
                        return ""
                except AuthenticationFailed:
                    raise
                except (PlaitError, trio.TooSlowError) as error:
                    cause = f"the cluster does not answer: {error}"
                if cause != shown:
                    print(f"waiting: {cause}", flush=True)
                    shown = cause
                await trio.sleep(POLL_S)
        return shown or "the cluster does not answer"


def may_stop(status: Status, pod: str) -> bool:
    """Return whether a pod can stop without making a partition unavailable.

    A restarted pod has a new IP address, which Kafka clients take a while to learn. So a pod also waits while
    two or more of the others have just restarted.
    """
    if not status["has_majority"]:  # waiting would protect nothing
        return True
    restarted = [node for node in status["nodes"] if node["name"] != pod and _has_just_restarted(node)]
    return len(restarted) < 2 and not why_needed(status, pod)


def _has_just_restarted(node: Status) -> bool:
    if not node["heard"]:
        return False
    starts = node["incarnation"]  # counts the node's starts, so 1 is no restart
    return bool(starts > 1 and 1_000 * node["uptime_s"] < STALE_ADDRESS_MS)


def why_needed(status: Status, pod: str) -> str:
    """Return why stopping a pod could take a majority away, or "".

    An unreachable node is a reason only while some partition lacks a replica or a leader. Otherwise its replicas
    have been replaced.
    """
    is_degraded = status["under_replicated"] or status["leaderless"]
    others = [node for node in status["nodes"] if node["name"] != pod and (node["heard"] or is_degraded)]
    return _describe_each("is down or catching up", [node for node in others if not _is_ready(node)])


def _is_ready(node: Status) -> bool:
    return bool(node["heard"] and not node.get("not_ready"))


def _describe_each(state: str, nodes: list[Status]) -> str:
    """Return "NAME STATE" for each node, or "" if there are none."""
    return "; ".join(f"{node['name']} {state}" for node in nodes)


def _resolves(host: str) -> bool:
    """Return False only if DNS says that the name does not exist. Other failures do not prove a pod absent."""
    try:
        socket.getaddrinfo(host, None)
    except socket.gaierror as error:
        return error.errno not in (socket.EAI_NONAME, socket.EAI_NODATA)
    return True


def main(hook: str, service: str, *arguments: str) -> None:
    hooks = Hooks(service, os.environ.get("PLAIT_SERVER", "127.0.0.1:4150"))
    known: dict[str, Any] = {
        "before_upgrade": hooks.before_upgrade,
        "before_stop": hooks.before_stop,
        "apply": hooks.apply,
        "test": hooks.test,
    }
    try:
        trio.run(known[hook], *arguments)
    except PlaitError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main(*sys.argv[1:])
