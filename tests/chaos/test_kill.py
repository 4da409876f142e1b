"""SIGKILL neither loses nor duplicates acknowledged messages."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.soak import Soak
from tests.sampling import sampled


@pytest.mark.slow
@pytest.mark.parametrize("kills", sampled([2, 5], [2]))
async def test_kills_under_load_cause_no_loss_or_duplicates(tmp_path: Path, kills: int) -> None:
    report = await Soak(tmp_path, kills=kills, seed=1, quiet=True).run()
    assert report.kills == kills
    assert report.acknowledged > 0
    assert (report.lost, report.doubled, report.out_of_order, report.after_ack) == (0, 0, 0, 0), report.text()
