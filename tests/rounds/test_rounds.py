"""No operation may wait for more round trips or syncs unnoticed. `python -m tests.rounds` prints the counts."""

from tests.rounds.measure import Rounds, measure
from tests.rounds.operations import OPERATIONS


def test_round_trips_and_syncs_stay_within_their_caps():
    excesses = []
    for (name, through), rounds in measure(OPERATIONS.values()).items():
        cap = OPERATIONS[name].caps[through]
        if rounds.round_trips > cap.round_trips or rounds.syncs > cap.syncs:
            excesses.append(f"{name} ({through}) takes {rounds}, but its cap is {cap}")
    assert not excesses, "\n".join(excesses)


def test_replicated_write_counts_as_one_round_trip_and_one_sync():
    """Delays that had no effect would pass every cap."""
    counts = measure([OPERATIONS["kafka_produce"]])
    assert counts["kafka_produce", "leader"] == Rounds(round_trips=1, syncs=1)
