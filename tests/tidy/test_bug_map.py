"""Check that the bug map in tests/sim/README.md is complete and its references exist."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from tests.sim.cluster.plan import LONG_MS
from tests.sim.raft.mutants import MUTANTS
from tests.tidy.repository import ROOT, fail_on, files, text_of

MAP = "tests/sim/README.md"
SCENARIOS = "tests/sim/raft/scenarios/"
BUGS = 75
"""Number of catalogued bugs from other implementations."""
_ROW = re.compile(r"\| (?P<number>\d+) \|(?P<cells>.*)\|")
_SPAN = re.compile(r"`([^`]+)`")


@dataclass(frozen=True)
class Row:
    """One bug."""

    number: int
    description: str
    scenarios: list[str]
    mutants: list[str]
    others: list[str]
    why: str


def rows() -> Iterator[Row]:
    """The rows of the map."""
    for line in text_of(MAP).splitlines():
        if found := _ROW.fullmatch(line):
            description, scenarios, mutants, others = (cell.strip() for cell in found["cells"].split("|"))
            yield Row(
                int(found["number"]),
                description,
                code_spans(scenarios),
                code_spans(mutants),
                code_spans(others),
                others,
            )


def code_spans(cell: str) -> list[str]:
    """Return the code spans in a table cell."""
    return _SPAN.findall(cell)


def missing(name: str) -> str:
    """Return an error if the named path, test or fault does not exist, otherwise an empty string."""
    path, _, test = name.partition("::")
    if name in LONG_MS:
        return ""
    if not (ROOT / path).exists():
        return f"{name} is neither an existing path nor a fault kind"
    if test and not re.search(rf"^\s*(async )?def {test}\(", text_of(path), re.M):
        return f"{path} has no {test}"
    return ""


def test_each_bug_is_listed_once() -> None:
    assert [row.number for row in rows()] == list(range(1, BUGS + 1))


def test_each_bug_has_a_description_and_a_test_or_reason() -> None:
    fail_on(
        [
            f"{MAP}: bug {row.number} needs a description and a test or reason"
            for row in rows()
            if not row.description or not (row.scenarios or row.mutants or row.why)
        ]
    )


def test_references_exist() -> None:
    fail_on(
        [f"{MAP}: bug {row.number}: {error}" for row in rows() for name in row.others if (error := missing(name))]
    )


def test_scenarios_are_listed_under_their_bug() -> None:
    stems = [name[len(SCENARIOS) :].partition(".")[0] for name in files() if name.startswith(f"{SCENARIOS}b")]
    expected = {
        number: [stem for stem in stems if stem.startswith(f"b{number:02}_")] for number in range(1, BUGS + 1)
    }
    assert sum(map(len, expected.values())) == len(stems), "scenario files must be named bNN_description.txt"
    assert {row.number: row.scenarios for row in rows()} == expected


def test_mutants_are_listed_under_their_bugs() -> None:
    for row in rows():
        assert row.mutants == [mutant.name for mutant in MUTANTS if row.number in mutant.bugs], row.number


def test_missing_references_are_reported() -> None:
    assert not missing("rot")
    assert not missing("tests/tidy/test_bug_map.py::test_missing_references_are_reported")
    assert missing("rotten")
    assert missing("tests/tidy/test_no_map.py")
    assert missing("tests/tidy/test_bug_map.py::test_nothing")
