"""The broker must not warn of a variable that the CLI or the SDK reads."""

import re

from plait.config.settings import VARIABLES_OF_OTHERS, fields
from tests.tidy.repository import ROOT


def test_every_variable_in_the_source_is_known():
    source = "".join(file.read_text() for file in (ROOT / "plait").rglob("*.py"))
    used = set(re.findall(r'"(PLAIT_[A-Z_]+)"', source))
    known = {field.variable for field in fields()} | {f"PLAIT_{name}" for name in VARIABLES_OF_OTHERS}
    assert used - known == set()
