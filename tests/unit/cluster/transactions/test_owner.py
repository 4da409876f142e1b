"""The user of a transaction in commands and snapshots."""

import cbor2

from cluster.transactions.commands import BeginTransaction, decode_transaction_command, encode_transaction_command
from cluster.transactions.table import TransactionTable
from replication.machine.interface import run_steps


def test_the_user_survives_the_log_and_a_snapshot():
    table = TransactionTable()
    for name, user in (("mine", "ann"), ("anonymous", "")):
        table.apply(
            decode_transaction_command(encode_transaction_command(BeginTransaction(name, 1, 5_000, 0, user)))
        )
    restored = run_steps(TransactionTable.restored(run_steps(table.snapshot())))
    assert [restored.get(name).user for name in ("mine", "anonymous")] == ["ann", ""]


def test_a_command_without_a_user_keeps_the_released_format():
    assert cbor2.loads(encode_transaction_command(BeginTransaction("tx", 1, 5_000, 7))[1:]) == [
        1,
        "tx",
        1,
        5_000,
        7,
    ]
