"""A shared subscription with record attributes, compared with the reference model and a restored replica."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings

from node.delivery import subscription as shared
from node.structures import sorted_ints
from tests.unit.node.delivery.attributes_model_helpers import (
    HISTORIES,
    History,
)


@pytest.fixture(params=["wide", "narrow"])
def limits(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run with the default limits, and with limits small enough to be reached."""
    monkeypatch.setattr(sorted_ints, "BLOCK_NUMBERS_MAX", 4)
    if request.param == "narrow":
        monkeypatch.setattr(shared, "DUE_RUNS_MAX", 2)
        monkeypatch.setattr("node.delivery.purge.SWEEP_RUNS_MAX", 2)
        monkeypatch.setattr("node.delivery.purge.PURGE_RUNS_MAX", 1)


@given(history=HISTORIES)
@example(  # requeueing three records costs more than three units
    history=[
        (History.publish, 0, 0),
        (History.place, 3014, 3292),
        (History.place, 1855, 2020),
        (History.lease_what_is_next, 1, 1),
        (History.publish, 0, 0),
        (History.lease_what_is_next, 2, 3),
        (History.consumer_gone, 0, 0),
    ]
)
@settings(max_examples=200, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_record_attributes_match_the_model_after_every_step(limits: None, history: Any) -> None:
    state = History()
    for command, a, b in history:
        command(state, a, b)
        state.check_against_model()
