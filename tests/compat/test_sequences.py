"""Messages from before and after an upgrade come in one order, with their delays, and each of them once."""

from __future__ import annotations

import pytest

from tests.compat import sequences
from tests.compat.processes import CURRENT, RELEASES
from tests.compat.recorded import unpack_data
from tests.sampling import sampled

pytestmark = pytest.mark.slow

CASES = [f"{name} data" for name in sequences.HISTORIES]
CASES += [f"{name} backup" for name in sequences.HISTORIES if name != RELEASES[0]]


@pytest.mark.parametrize("case", sampled(CASES, ["e57d41de backup"]))
def test_old_and_new_messages_keep_their_order_delays_and_counts(tmp_path, case):
    name, source = case.split()
    releases = sequences.HISTORIES[name]
    saved, rounds = unpack_data(tmp_path / "saved", releases[-1], f"sequences-{name}"), len(releases) + 1
    folder, gateways = saved if source == "data" else tmp_path, name != RELEASES[0]
    with sequences.start(CURRENT, folder, sequences.UPGRADED_AT_S, gateways) as broker:
        if source == "backup":
            CURRENT.run("plait", "restore", saved / "backup", "--no-pause-expiry", "--server", broker.address)
        sequences.publish(broker, rounds - 1)
        sequences.check_order(broker, rounds)
        broker.stop()
        broker.start(CURRENT.at(sequences.DUE_AT_S))
        sequences.check_delays(broker, rounds)
        assert broker.logged_errors() == []
