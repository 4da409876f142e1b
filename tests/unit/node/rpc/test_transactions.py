"""What is asked for transactions, and answered, is the same at the other end of a link."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.transactions.table import Begun, Decision
from node.delivery.subscription import Settled
from node.records.entries import Command
from node.rpc.base import Question
from node.rpc.registry import QUESTIONS
from node.rpc.transactions import (
    ApplyInTransaction,
    BeginAt,
    EndAt,
    EndIn,
    JoinAt,
    StageAt,
    TransactionsOf,
)

TAKE = [Command.TAKE_IN_TRANSACTION, 7, 1, "", [[5, 0, 9]]]
ASKED: list[tuple[Question[Any], Any, Any]] = [
    (BeginAt("w", 7, 20_000), Begun(7, 1), Begun(7, 1)),
    (JoinAt("w", 7, 1, [3, 4]), 80_000, 80_000),
    (EndAt("w", 7, 1, True, "why"), Decision(False, "late", True), Decision(False, "late", True)),
    (TransactionsOf(""), [{"name": "w", "groups": [3]}], [{"name": "w", "groups": [3]}]),
    (StageAt(7, 1, 80_000, "billing", "m", 4, 9, [(0, 5)]), None, None),
    (ApplyInTransaction(TAKE), Settled(3, [(4, 9)]), [3, [[4, 9]]]),
    (ApplyInTransaction(TAKE), None, None),
    (EndIn(7, 1, True, 80_000), None, None),
]


@pytest.mark.parametrize(("question", "result", "heard"), ASKED)
def test_questions_and_answers_travel(question: Question[Any], result: Any, heard: Any) -> None:
    payload = b"".join(bytes(part) for part in question.payload())
    assert type(question).read(question.words(), memoryview(payload)) == question
    words, parts = question.answer(result)
    assert question.result(words, memoryview(b"".join(bytes(part) for part in parts))) == heard


def test_all_of_them_are_known_by_their_numbers() -> None:
    assert {type(question) for question, _, _ in ASKED} == {
        rpc for rpc in QUESTIONS.values() if rpc.__module__ == BeginAt.__module__
    }
    assert all(QUESTIONS[each.KIND] is type(each) for each, _, _ in ASKED)
