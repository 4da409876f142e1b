"""What test_stuck.py shares with other tests."""

import pytest
import trio

from tests.integration.clusters import WAIT_S


def codes(reasons):
    return [each["code"] for each in reasons]


async def reports(queue, *expected):
    """Wait until the description and the overview both give these reasons."""
    with trio.move_on_after(WAIT_S):
        while True:
            seen = codes((await queue.describe()).stuck), codes(await queue._client.diagnose(queue.name))
            if seen == (list(expected), list(expected)):
                return
            await trio.sleep(0.1)
    pytest.fail(f"expected {expected}, got {seen}")
