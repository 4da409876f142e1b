"""Large requests share one time slice per round of the event loop."""

import pytest
import trio
import trio.testing

from replication.runtime.pacing import ITEMS_PER_CHECK, LONG_STEP_ITEMS, SLICE_NS, Pacer, paced, paced_sorted

ITEM_NS = 20_000


class WorkClock:
    """Advances only by the work that a test does."""

    now_ns = 0

    def monotonic_ns(self):
        return self.now_ns


async def list_items(clock, count):
    await Pacer(clock).admit(count)
    async for _ in paced(clock, range(count)):
        clock.now_ns += ITEM_NS


async def rounds_ns(clock, nursery, other_work_ns=0):
    """Return the time that the nursery's tasks take in each round, until they end."""
    found = []
    while nursery.child_tasks:
        clock.now_ns += other_work_ns
        before_ns = clock.now_ns
        await trio.lowlevel.checkpoint()
        found.append(clock.now_ns - before_ns)
    return found


@pytest.mark.parametrize("clients", [1, 50])
async def test_a_round_does_not_grow_with_the_clients(clients):
    clock = WorkClock()
    async with trio.open_nursery() as nursery:
        for _ in range(clients):
            nursery.start_soon(list_items, clock, 500)
        longest_ns = max(await rounds_ns(clock, nursery))
    assert longest_ns <= 2 * (SLICE_NS + ITEMS_PER_CHECK * ITEM_NS)  # the order of tasks changes between rounds


async def test_a_small_request_never_waits():
    with trio.testing.assert_no_checkpoints():
        await list_items(WorkClock(), 10)


async def test_short_requests_share_the_long_slices_of_a_busy_node():
    clock = WorkClock()
    async with trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(Pacer(clock).admit, ITEMS_PER_CHECK)
        assert len(await rounds_ns(clock, nursery, other_work_ns=10_000_000)) < 200


async def test_clients_that_leave_do_not_block_the_others():
    clock = WorkClock()
    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(list_items, clock, 100_000)
        await list_items(clock, 100)
        nursery.cancel_scope.cancel()
    with trio.fail_after(60):
        await list_items(clock, 500)


@pytest.mark.parametrize("reverse", [False, True])
async def test_sorting_is_stable_and_takes_turns(reverse):
    clock, items = WorkClock(), range(4 * LONG_STEP_ITEMS + 1)

    def key(item):
        clock.now_ns += ITEM_NS
        return item % 7

    async def sort():
        expected = sorted(items, key=lambda item: item % 7, reverse=reverse)
        assert await paced_sorted(clock, items, key, reverse) == expected

    async with trio.open_nursery() as nursery:
        nursery.start_soon(sort)
        assert max(await rounds_ns(clock, nursery)) <= 2 * LONG_STEP_ITEMS * ITEM_NS
