from contextlib import ExitStack

import pytest


@pytest.fixture
def stack(plait_broker):
    with ExitStack() as opened:
        yield opened
