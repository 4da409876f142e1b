"""What the last release lacks is sent to a mixed cluster by every route, and leaves all replicas equal."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from cluster.model.features import FLOOR
from tests.compat.new_features import plan as tables
from tests.compat.new_features.fallbacks import Fallback
from tests.compat.new_features.mixed_cluster import MixedCluster, mixed_cluster, node_id
from tests.compat.new_features.plan import RESTORE, Plan, Request, new_parts, plan_for
from tests.compat.new_features.routes import Refused, Routes
from tests.compat.new_features.surroundings import surroundings
from tests.compat.processes import CURRENT, LAST_RELEASE, extract_release, wait_until
from tests.compat.three_nodes import flush_wals
from tests.levels.declarations import Declared, declarations

AT_ONCE_S = 10
"""Well below the 30 s for which clients retry."""
_NUMBERS = count()


def test_every_new_part_has_a_request_or_a_reason():
    plan = plan_for(new_parts(declarations(), FLOOR))
    names = [request.name for request in plan.refused]
    assert len(set(names)) == len(names)


def test_tables_list_only_new_parts():
    parts = new_parts(declarations(), FLOOR)
    listed = [part for listed in (*tables.FALLBACKS.values(), *tables.NO_CLIENT.values()) for part in listed]
    assert {*listed, *tables.REFUSED} <= set(parts)
    for sample in tables.SAMPLES:
        assert any(part.endswith(f" {sample.path}") for part in parts), sample


@pytest.mark.parametrize(
    "declared",
    [
        Declared("catalogue", "NewCommand", (), 11),
        Declared("catalogue", "ChangeMirrors", ("new_field",), 11),
        Declared("catalogue", "PutPolicy", ("definition", "new-key"), 11),
    ],
)
def test_new_declaration_without_a_request_is_reported(declared):
    with pytest.raises(LookupError, match=declared.command):
        plan_for(new_parts([*declarations(), declared], FLOOR))


@pytest.mark.verify
@pytest.mark.timeout(1_800)
def test_mixed_cluster_refuses_what_the_release_lacks(tmp_path_factory, tmp_path):
    plan = plan_for(new_parts(declarations(), FLOOR))
    plan.refused.append(RESTORE)
    release = extract_release(tmp_path_factory.mktemp("release"), LAST_RELEASE)
    with surroundings(tmp_path) as around, mixed_cluster(release, around) as cluster:
        upgraded, *old = cluster.nodes
        for request in plan.refused:
            request.prepare(upgraded)
            for_old_node(request).prepare(upgraded)

        cluster.restart(upgraded, CURRENT)
        for leaders in (old, [upgraded]):
            send_while_mixed(cluster, plan, leaders)

        # Snapshots keep any difference, which a node could otherwise lose when it replays its log.
        flush_wals([node.broker for node in cluster.nodes])
        before = cluster.agreed_definitions()
        cluster.restart(upgraded, release)
        cluster.agreed_definitions()
        cluster.restart(upgraded, CURRENT)
        assert cluster.agreed_definitions() == before

        for node in old:
            cluster.restart(node, CURRENT)
        carry_out(cluster, plan, via=old[-1])
        upgraded.cli("cluster", "compare")
        with upgraded.sdk() as client:
            assert client.cluster_status()["comparison"]["found"] == 0  # the command also succeeds after a repair
        assert cluster.logged_errors() == []


def send_while_mixed(cluster: MixedCluster, plan: Plan, leaders: list[Routes]) -> None:
    upgraded, *old = cluster.nodes
    definitions = cluster.agreed_definitions()
    for request in plan.refused:
        cluster.move_catalogue_leader(to=leaders)
        answer = refusal(request, upgraded)
        assert "upgrade" in answer, f"{request.name}: {answer}"
        assert "incomplete" not in answer, f"{request.name}: {answer}"
        named = [node for node in cluster.nodes if f"node {node_id(node)} (" in answer]
        assert named == old, f"{request.name}: {answer}"
        assert cluster.agreed_definitions() == definitions, request.name

    for request in map(for_old_node, plan.refused):
        cluster.move_catalogue_leader(to=leaders)
        if request.refusal.older_nodes_may_act:
            with suppress(Refused):
                request.send(old[0])
            definitions = cluster.agreed_definitions()
        else:
            refusal(request, old[0])  # in its own words: it cannot tell a newer name from a mistake
            assert cluster.agreed_definitions() == definitions, request.name

    for fallback in plan.fallbacks:
        cluster.move_catalogue_leader(to=leaders)
        for via in (upgraded, old[0]):
            send_to_both_versions(fallback, via, node_id(upgraded))
    cluster.agreed_definitions()


def for_old_node(request: Request) -> Request:
    return replace(request, name=f"{request.name}-old")


def refusal(request: Request, via: Routes) -> str:
    began_s = time.monotonic()
    try:
        request.send(via)
    except Refused as error:
        assert time.monotonic() - began_s < AT_ONCE_S, f"{request.name} was refused late: {error}"  # noqa: PT017
        return str(error)
    pytest.fail(f"node {node_id(via)} accepted {request.name}")


def send_to_both_versions(fallback: Fallback, via: Routes, upgraded_id: int) -> None:
    """Repeat a request until an old node and the upgraded one have led what it creates."""
    led_by_upgraded = set()

    def has_reached_both() -> bool:
        name = f"{fallback.__name__}-{next(_NUMBERS)}"
        fallback(via, name)
        with via.sdk() as client:
            if name not in [listed.name for listed in client.list()]:
                return True
            led_by_upgraded.add(client.describe(name).details["partitions_detail"][0]["leader"] == upgraded_id)
        return led_by_upgraded == {True, False}

    wait_until(has_reached_both, f"leaders of both versions for {fallback.__name__}")


def carry_out(cluster: MixedCluster, plan: Plan, via: Routes) -> None:
    before = cluster.agreed_definitions()
    for request in plan.refused:
        request.send(via)
        after = cluster.agreed_definitions()
        if request.refusal.is_visible:
            assert after != before, request.name
        before = after
    for fallback in plan.fallbacks:
        fallback(via, f"{fallback.__name__}-{next(_NUMBERS)}")
