"""Validation of subscription requests. test_messages.py has their golden bytes."""

from __future__ import annotations

import pytest

from plait.wire import errors
from plait.wire.native.parser import parse_request


@pytest.mark.parametrize("at", ["middle", -1, True, 1 << 63, None])
def test_seek_rejects_invalid_positions(at: object) -> None:
    with pytest.raises(errors.BadRequest, match="SEEK: at must be"):
        parse_request([65, 1, "t", "s", True, 0, at, -1])
