"""Leadership transfer away from nodes that are low on disk or draining."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from cluster.catalogue.machine import METADATA_GROUP
from cluster.model.commands import Bootstrap, ChangeNode, RegisterNode
from node.groups.preferred_leader import BALANCE_INTERVAL_MS, LOW_DISK_INTERVAL_MS, TRANSFERS, LeaderBalancer
from replication.group.driver import Group
from replication.raft.follower_lag import FollowerStatus
from replication.raft.membership import Membership
from replication.runtime.actor import Host, Promise
from tests.unit.cluster.logged_catalogue import House as Definitions
from tests.unit.replication.runtime.test_actor import TrioClock

ME, OTHER, THIRD = 1, 2, 3


class Led:
    """A group that is led here, with replicas 1, 2, 3 on the nodes of the same numbers."""

    def __init__(self, group: int, caught_up: tuple[int, ...] = (OTHER, THIRD)) -> None:
        self.group = group
        self.membership = Membership({node: node for node in (ME, OTHER, THIRD)})
        self.caught_up = caught_up
        self.asked: list[int] = []

    def followers(self) -> list[FollowerStatus]:
        return [FollowerStatus(node, node, True, node in self.caught_up, 0, 0) for node in (OTHER, THIRD)]

    def transfer(self, replica: int) -> Promise[None]:
        self.asked.append(replica)
        return Promise()


class House:
    """A node with a LeaderBalancer. Nodes in `closed` may not lead."""

    def __init__(self) -> None:
        self.closed: set[int] = set()
        self.leaving: dict[int, None] = {}
        self.host = Host(TrioClock(), self.failed)
        self.definitions = Definitions(founded=False)
        self.definitions.do(Bootstrap("here", 1, {1: 11, 2: 22, 3: 33}))
        for node in (ME, OTHER, THIRD):
            self.definitions.do(RegisterNode(node, f"n{node}", 2, 1, f"n{node}:1", f"n{node}:2", "", 1))
        catalogue = self.definitions.catalogue
        self.leading = LeaderBalancer(
            self.host, catalogue, ME, lambda node: node not in self.closed, self.leaving, use_preferred=True
        )

    def change(self, node: int, state: str) -> None:
        self.definitions.value(ChangeNode(node, state, 2))
        self.leading.reconcile()

    def failed(self, actor: Any, error: Exception) -> None:
        raise error

    def leads(self, *groups: Led) -> None:
        for group in groups:
            self.leading.on_leadership(cast(Group, group), True)

    def lost(self, group: Led) -> None:
        self.leading.on_leadership(cast(Group, group), False)


# Each test names `autojump_clock` itself: pytest-trio takes no clock that only a fixture asks for.
@pytest.fixture
async def house(nursery: trio.Nursery) -> House:
    found = House()
    nursery.start_soon(found.host.run)
    return found


async def test_low_disk_transfers_all_leaderships_round_robin(house: House, autojump_clock: MockClock) -> None:
    groups = [Led(METADATA_GROUP), Led(7), Led(8), Led(9)]
    house.leads(*groups)
    await trio.sleep(2 * BALANCE_INTERVAL_MS / 1_000)
    assert [group.asked for group in groups] == [[], [], [], []]
    house.leading.on_disk_alarm(True)
    assert house.leaving.keys() == {METADATA_GROUP, 7, 8, 9}
    await trio.sleep(LOW_DISK_INTERVAL_MS / 2_000)
    assert sorted(group.asked[0] for group in groups) == [OTHER, OTHER, THIRD, THIRD]
    for group in groups:
        house.lost(group)
    assert house.leaving == {}


async def test_transfers_run_in_rounds_and_include_new_leaderships(
    house: House, autojump_clock: MockClock
) -> None:
    groups = [Led(number) for number in range(1, TRANSFERS + 11)]
    house.leads(*groups)
    house.leading.on_disk_alarm(True)
    await trio.sleep(LOW_DISK_INTERVAL_MS / 2_000)
    asked = [group for group in groups if group.asked]
    assert len(asked) == TRANSFERS
    for group in asked:
        house.lost(group)
    late = Led(1_000)
    house.leads(late)
    await trio.sleep(LOW_DISK_INTERVAL_MS / 1_000)
    assert all(group.asked for group in [*groups, late])


async def test_transfer_waits_for_a_caught_up_follower(house: House, autojump_clock: MockClock) -> None:
    group = Led(7, caught_up=())
    house.leads(group)
    house.leading.on_disk_alarm(True)
    await trio.sleep(10)
    assert (group.asked, house.leaving.keys()) == ([], {7})
    group.caught_up = (THIRD,)
    await trio.sleep(20)
    assert group.asked[0] == THIRD


async def test_group_is_not_marked_leaving_without_an_eligible_target(
    house: House, autojump_clock: MockClock
) -> None:
    house.closed |= {OTHER, THIRD}
    group = Led(7)
    house.leads(group)
    house.leading.on_disk_alarm(True)
    await trio.sleep(10)
    assert (group.asked, house.leaving) == ([], {})
    house.closed.discard(OTHER)
    house.leading.reconcile()
    assert house.leaving.keys() == {7}
    await trio.sleep(0.01)
    assert group.asked == [OTHER]


async def test_transfers_stop_when_disk_space_recovers(house: House, autojump_clock: MockClock) -> None:
    house.leading.on_disk_alarm(True)
    house.leading.on_disk_alarm(False)
    group = Led(7)
    house.leads(group)
    await trio.sleep(10)
    assert (group.asked, house.leaving) == ([], {})


@pytest.mark.parametrize("state", ["draining", "leaving"])
async def test_draining_node_transfers_metadata_leadership(
    house: House, autojump_clock: MockClock, state: str
) -> None:
    group = Led(METADATA_GROUP)
    house.leads(group)
    house.change(OTHER, state)
    await trio.sleep(10)
    assert group.asked == []
    house.change(ME, state)
    await trio.sleep(10)
    assert set(group.asked) == {THIRD}
    house.lost(group)
    house.change(ME, "active")
    again = Led(METADATA_GROUP)
    house.leads(again)
    await trio.sleep(10)
    assert again.asked == []


async def test_metadata_leadership_is_kept_until_a_target_is_eligible(
    house: House, autojump_clock: MockClock
) -> None:
    group = Led(METADATA_GROUP)
    house.leads(group)
    house.closed.add(THIRD)
    for node in (OTHER, ME):
        house.change(node, "draining")
    await trio.sleep(10)
    assert group.asked == []
    house.closed.discard(THIRD)
    house.leading.reconcile()
    await trio.sleep(10)
    assert set(group.asked) == {THIRD}
