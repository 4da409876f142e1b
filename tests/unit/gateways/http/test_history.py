"""The samples behind the console's charts."""

from types import SimpleNamespace

import trio

from gateways.http import history
from gateways.http.history import History
from node.broker.overview.results import Overview
from replication.runtime.promise import resolved

BACKLOG = {"backlog": ("backlog", [("destination", "q0"), ("destination", "q1")])}


class Clock:
    now_ms = 0

    def monotonic_ns(self):
        return self.now_ms * 1_000_000

    async def sleep_ms(self, _):
        await trio.lowlevel.checkpoint()


def overview(time_ms, backlogs):
    figures = {"published": 0, "acked": 0, "leased": 0, "partitions": 1, "subscriptions": []}
    rows = [SimpleNamespace(name=f"q{number}", backlog=each, **figures) for number, each in enumerate(backlogs)]
    return Overview(time_ms, rows, [], [], True)


async def test_points_sum_what_existed_and_keep_unknown_figures():
    kept = History(Clock())
    for time_ms, backlogs in enumerate([[], [1], [2, 3, 100], [None, 3]]):
        await kept.add(overview(time_ms, backlogs))
    assert [(each["time_ms"], each["backlog"]) for each in await kept.points(BACKLOG)] == [
        (1, 1),
        (2, 5),
        (3, None),
    ]


async def test_oldest_samples_are_dropped_by_age_and_size(monkeypatch):
    monkeypatch.setattr(history, "BYTES_MAX", 30_000)
    kept = History(Clock())
    for time_ms in range(10):
        await kept.add(overview(time_ms, [1] * 100))
    assert [each["time_ms"] for each in await kept.points(BACKLOG)] == [7, 8, 9]
    await kept.add(overview(history.KEPT_MS + 9, [1] * 100))
    assert len(await kept.points(BACKLOG)) == 2


async def test_large_cluster_is_sampled_less_often_while_nobody_looks():
    clock, times = Clock(), []

    def collect():
        times.append(clock.now_ms // 1_000)
        return resolved(overview(clock.now_ms, [0] * 10_000))

    kept, broker = History(clock), SimpleNamespace(overview=SimpleNamespace(get=collect))
    for clock.now_ms in range(0, 500_000, history.INTERVAL_MS):
        if clock.now_ms == 400_000:
            kept.note_request()
        await kept.sample_if_due(broker)
    assert times == [0, 300, 400, 430]


async def test_figure_beyond_64_bits_is_unknown():
    kept = History(Clock())
    await kept.add(overview(1, [1 << 63]))
    assert await kept.points(BACKLOG) == [{"time_ms": 1, "backlog": None}]
