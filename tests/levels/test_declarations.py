"""Nothing can enter a log without a declared feature level."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec import Struct

from cluster.model.command_table import CommandTable, command
from cluster.model.features import FEATURES
from cluster.model.level_rules import UNDECLARED, Each, Keys, OneOf, Row, level_of
from node.coordinator.command_levels import coordinator_level
from node.state.commands import declaration
from node.state.commands.table import command_level
from tests.levels.declarations import Declared, declarations
from tests.levels.released import read_pinned

ROOT = Path(__file__).parents[2]


def of_released_levels() -> set[Declared]:
    released_level = max(each.level for each in read_pinned())
    return {each for each in declarations() if each.level <= released_level}


def test_a_released_level_has_exactly_what_its_release_had():
    pinned = read_pinned()
    declared = of_released_levels()
    assert not declared - pinned, "these are new or renamed; new ones must declare a level that no release has"
    assert not pinned - declared, "these were released, so logs may hold them"


def test_no_declaration_is_above_this_version():
    assert max(each.level for each in declarations()) <= FEATURES


def test_only_gated_code_proposes_to_a_raft_group():
    sources = [path for package in ("cluster", "node", "gateways") for path in (ROOT / package).rglob("*.py")]
    proposers = {path.name for path in sources if re.search(r"group\.propose\(", path.read_text())}
    assert proposers == {"command_replica.py", "proposal_queue.py"}


def test_an_open_field_without_a_rule_is_an_error():
    class Open(Struct):
        options: Mapping[str, Any]

    table = CommandTable()
    command(table, 1, since=FEATURES)(Open)
    with pytest.raises(TypeError, match="field options of Open declares no feature level"):
        table.levels({})


def test_a_new_command_or_argument_without_a_level_is_reported(monkeypatch):
    def ack(state: Any, _: int, log_time_ms: int, subscription: str, force: bool = False) -> None: ...

    def reset(state: Any, _: int, log_time_ms: int) -> None: ...

    def declared_reset(state: Any, _: int, log_time_ms: int, to: int = 0) -> None: ...

    monkeypatch.setattr(declaration, "DECLARATIONS", {})
    with patch.dict(declaration.KINDS):
        declaration.command(9_997)(ack)
        declaration.command(9_998)(reset)
        declaration.command(9_999, since=FEATURES + 1)(declared_reset)
        unknown = of_released_levels() - read_pinned()
    assert {(each.command, *each.path) for each in unknown} == {("ack", "force"), ("reset",)}


def test_an_unknown_command_or_argument_needs_a_level_that_no_cluster_has():
    assert command_level([9_999]) == command_level([2, "", [], "one too many"]) == UNDECLARED > FEATURES
    assert coordinator_level(b"\x63") == UNDECLARED


@pytest.mark.parametrize("invalid", [None, 1.5, "text", b"", [[]], [{}], {"a": []}, {1: 2}])
def test_an_invalid_value_needs_no_level(invalid):
    for rule in Keys({"b": 9}), OneOf({"b": 9}), Each(Keys({"b": 9})), Row({"first": OneOf({"b": 9})}):
        assert level_of(rule, invalid) == 0
