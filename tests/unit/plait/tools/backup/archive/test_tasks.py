"""The errors that leave a block of concurrent archive work."""

import pytest
import trio

from plait.tools.backup.archive.tasks import open_tasks
from plait.wire.errors import OutcomeUnknown


async def fail_at_the_deadline(error):
    with trio.CancelScope() as deadline:
        async with open_tasks() as nursery:
            nursery.start_soon(trio.sleep_forever)
            deadline.cancel()
            raise error


@pytest.mark.parametrize("error", [OutcomeUnknown("the leader changed"), OSError("no space")])
async def test_error_during_a_cancellation_is_raised_by_itself(error):
    with pytest.raises(type(error)):
        await fail_at_the_deadline(error)


async def test_bug_during_a_cancellation_is_not_hidden():
    with pytest.raises(ExceptionGroup) as caught:
        await fail_at_the_deadline(KeyError("bug"))
    assert caught.group_contains(KeyError)


async def test_cancellation_alone_reaches_its_scope():
    with trio.CancelScope() as deadline:
        async with open_tasks() as nursery:
            nursery.start_soon(trio.sleep_forever)
            deadline.cancel()
    assert deadline.cancelled_caught
