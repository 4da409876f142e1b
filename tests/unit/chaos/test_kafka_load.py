"""The Kafka check accepts a record without a confirmed offset only if both groups have it once."""

import pytest
import trio

from tests.chaos.events import Events
from tests.chaos.kafka_load import KafkaLoad


@pytest.mark.parametrize(
    ("confirmed", "classic", "consumer", "verdict"),
    [
        (None, [5], [5], "passed"),
        (None, [5], [], "waiting"),
        (None, [5, 6], [5, 6], "broken"),
        (None, [5], [6], "broken"),
        (4, [5], [5], "broken"),
    ],
)
async def test_verdict(tmp_path, autojump_clock, confirmed, classic, consumer, verdict):
    load = KafkaLoad("events", events := Events(tmp_path / "events.txt"))
    load.confirmed[b"one"] = (0, confirmed)
    for protocol, offsets in (("classic", classic), ("consumer", consumer), ("share", consumer)):
        load._received[protocol] = {(b"one", (0, offset)) for offset in offsets}
    load._flushed.set()
    with trio.move_on_after(1) as scope:
        await load.check(lambda progress: None)
    events.close()
    assert ("waiting" if scope.cancelled_caught else "broken" if events.broken else "passed") == verdict
