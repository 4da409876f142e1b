"""Check the generated parts of the pages."""

from __future__ import annotations

import pytest

from plait.wire.backup.pages import PartitionPage
from plait.wire.backup.tiers import Blob
from tests.manual import benchmarks, formats, limits, readme
from tests.manual.generate import outdated_pages
from tests.manual.markdown import replace_parts
from tests.tidy.repository import fail_on


def test_generated_parts_are_up_to_date():
    fail_on([f"{name} is out of date: run scripts/docs" for name in outdated_pages()])


def test_a_lost_marker_is_an_error():
    with pytest.raises(ValueError, match=r"markers.*: metrics"):
        replace_parts("<!-- metrics: made by scripts/docs -->", {"metrics": ""})


def test_a_limit_follows_its_constant(monkeypatch):
    monkeypatch.setattr("cluster.model.topic_settings.DEDUP_WINDOW_MS_MAX", 5_400_000)
    assert "| 90 minutes |" in limits.parts()["queues and producers"]


def test_constants_that_share_a_cell_must_be_equal(monkeypatch):
    monkeypatch.setattr("gateways.redis.limits.LOGIN_BYTES_MAX", 1)
    with pytest.raises(ValueError, match="LOGIN_BYTES_MAX"):
        limits.parts()


def test_a_format_shows_a_new_field_and_its_record():
    class NewPage(PartitionPage):
        extra: list[Blob] | None = None

    text = formats.record_table(NewPage)
    assert ", `extra`? (Blob) |" in text
    assert "| Blob | array | `pack`, " in text


def test_the_readme_shows_a_new_lowest_ratio():
    added = "\n\n| Plait / Redis 9 | Nodes | Rate ratio |\n|-|-|-|\n| XTRIM | 3 | **0.001** (0.001 to 1.0) |\n"
    rates = readme.read_rates(benchmarks.results("Loopback") + added)
    assert readme.lowest({"on loopback": rates}) == '0.001, for "XTRIM" against Redis on loopback'
