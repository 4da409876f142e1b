"""What test_permissions.py shares with other tests."""

from __future__ import annotations

from functools import partial

import pytest

from plait import PermissionDenied

denied = partial(pytest.raises, PermissionDenied)


async def names(client):
    return [each.name for each in await client.list()]
