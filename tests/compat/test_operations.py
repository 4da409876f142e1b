"""Every operation still decodes a recorded sample to the same values, encodes them alike, and has the same flags.

Unlike a release's recorded traffic, the samples cover all operations. A new operation needs no sample until it is
released.
"""

from __future__ import annotations

import json

import pytest

from tests.compat.operations import FAMILIES, plain
from tests.compat.processes import FIXTURES

RECORDED = json.loads((FIXTURES / "operations.json").read_text())


@pytest.mark.parametrize("family", FAMILIES)
def test_operations_are_as_recorded(family):
    assert RECORDED[family]
    for name, recorded in RECORDED[family].items():
        assert plain(FAMILIES[family](bytes.fromhex(recorded["bytes"]))) == recorded, name
