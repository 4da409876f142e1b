"""The rates and the layout of `plait top`."""

import pytest
from rich.cells import cell_len

from plait.cli.top.figures import Figures, Selection, cells, totals, with_clients
from plait.cli.top.screen import Screen
from plait.client.queues.admin import ClientConsumer

STUCK = [{"code": "no_consumers", "severity": "warning"}]


def row(name, time_ms, published, acked=0, **more):
    backlog = None if published is None else published - acked
    figures = {"published": published, "acked": acked, "backlog": backlog, "leased": 0, "consumers": 0}
    named = {"kind": "queue", "name": name, "topic": None, "time_ms": time_ms}
    return named | figures | {"oldest_age_ms": 0, "stuck": []} | more


def test_rates_survive_cached_figures_and_are_unknown_after_a_reset():
    figures = Figures()

    def rates(*values):
        figures.update([row("jobs", *values)])
        return figures.rows[0]["publish_rate"], figures.rows[0]["consume_rate"]

    assert rates(1_000, 10) == rates(1_000, 10) == (None, None)
    assert not figures.has_rates
    assert rates(3_000, 30, 5) == rates(3_000, 30, 5) == (10, 2.5)
    assert rates(4_000, 1) == (None, None)


@pytest.mark.parametrize(("width", "is_shown"), [(140, True), (70, False)])
def test_clients_are_shown_if_there_is_room(monkeypatch, width, is_shown):
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("LINES", "15")
    names = ["web-1:7", "web-1:7", "web-2:7", "web-3:7", "web-4:7", ""]
    figures = Figures()
    figures.update(with_clients([row("jobs", 0, 0)], [ClientConsumer("jobs", "", name, "", []) for name in names]))
    screen = Screen("prod", figures, Selection("", "backlog", only_stuck=False), None)
    screen.refresh()
    (line,) = (each.plain for each in screen.lines() if each.plain.startswith("jobs"))
    assert line.endswith("web-1:7, web-2:7, web-3:7 and 1 more" if is_shown else "ok")


def test_unknown_figures_come_first_and_make_the_total_unknown():
    figures = Figures()
    figures.update([row("a", 0, 0), row("b", 0, 5, stuck=STUCK), row("c", 0, None)])
    found = Selection("", "backlog", only_stuck=False).apply(figures.rows)
    assert [cells(each)["status"] for each in found] == ["unknown", "no consumers", "ok"]
    assert (totals(found)["backlog"], totals(found[1:])["backlog"], totals(found)["stuck"]) == (None, 5, 1)
    assert [each["name"] for each in Selection("B", "name", only_stuck=True).apply(found)] == ["b"]


@pytest.mark.parametrize("width", [20, 40, 80, 200])
def test_screen_fits_the_terminal_and_keeps_numbers_whole(width, monkeypatch):
    monkeypatch.setenv("COLUMNS", str(width))
    monkeypatch.setenv("LINES", "15")
    figures = Figures()
    figures.update([row(f"[b]\x1b{'队' * 60}{number}", 0, 1_234_567, stuck=STUCK) for number in range(100)])
    screen = Screen("prod", figures, Selection("", "backlog", only_stuck=False), None)
    screen.refresh()
    lines = [each.plain for each in screen.lines()]
    assert len(lines) == 15
    assert max(map(cell_len, lines)) <= width
    assert lines[-2].startswith("[b]\\")
    assert len(set(lines[-6:-1])) == 5
    assert "1,234,567" in lines[-2]
    assert ("no consumers" in lines[-2]) == (width >= 40)
