"""The error that `through_failover` raises must not hide that an attempt may have succeeded."""

from types import SimpleNamespace

import pytest

from node.routing.failover import through_failover
from plait.wire.errors import LimitReached, NotFound, OutcomeUnknown, Overloaded, PlaitError, StorageFull


async def error_after(*errors):
    remaining = list(errors)

    async def attempt():
        raise remaining.pop(0)

    async def sleep_ms(duration_ms):
        pass

    with pytest.raises(PlaitError) as raised:
        await through_failover(SimpleNamespace(monotonic_ns=lambda: 0, sleep_ms=sleep_ms), attempt)
    assert not remaining
    return raised.value


@pytest.mark.parametrize("kind", [Overloaded, LimitReached, StorageFull])
async def test_a_refusal_is_final_only_if_no_response_was_lost(kind):
    refusal = kind("refused")
    lost = OutcomeUnknown("lost")
    assert await error_after(refusal) is refusal
    assert await error_after(lost, refusal) is lost


async def test_an_answer_after_a_lost_response_is_raised():
    missing = NotFound("deleted")
    assert await error_after(OutcomeUnknown("lost"), missing) is missing
