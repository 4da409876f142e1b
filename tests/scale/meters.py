"""Counts frames, messages and function calls in a simulated cluster."""

import cProfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

ROOT = Path(__file__).resolve().parents[2]
SOURCE = tuple(
    f"{ROOT}/{package}/" for package in ("cluster", "gateways", "node", "plait", "replication", "server")
)
PERIODIC_CHANNELS = ("clock", "delays", "load")
"""Their requests are sent on a timer, so they count as idle frames and not toward a client's request."""
REQUEST_WINDOW_S = 1
"""Includes what a request leaves behind, such as putting a Raft group to sleep again."""
REPEATS = 3


@dataclass
class Cost:
    """Totals for the cluster."""

    between_hosts: int = 0
    within_hosts: int = 0
    calls: int = 0


@contextmanager
def counting(world):
    """Count the frames between nodes, and the calls of Plait's own functions."""
    cost = Cost(-world.between_hosts.frames, -world.within_hosts.frames)
    with cProfile.Profile(builtins=False, subcalls=False) as profile:
        yield cost
    cost.between_hosts += world.between_hosts.frames
    cost.within_hosts += world.within_hosts.frames
    functions = [each for each in profile.getstats() if not isinstance(each.code, str)]
    cost.calls = sum(each.callcount for each in functions if each.code.co_filename.startswith(SOURCE))


def _messages(world):
    requests = sum(count for channel, count in world.requests.items() if channel not in PERIODIC_CHANNELS)
    counters = [node.peers.counters for node in world.nodes()]
    return 2 * requests + sum(each.messages_sent + each.beats_heard for each in counters)


async def frames_in_window(world, request=None):
    """Count each message as a frame of its own. Without a request, only heartbeats are left."""
    await trio.sleep(0.25 - trio.current_time() % 0.2)  # between two heartbeats
    before = _messages(world)
    ends_s = trio.current_time() + REQUEST_WINDOW_S
    if request is not None:
        await request()
    assert trio.current_time() < ends_s
    await trio.sleep_until(ends_s)
    return _messages(world) - before


async def calls_for(world, request):
    """Return the fewest of a few tries, since timers add some."""
    costs = []
    for _ in range(REPEATS):
        with counting(world) as cost:
            await request()
        costs.append(cost.calls)
    return min(costs)
