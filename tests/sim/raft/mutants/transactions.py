"""Mutants of transactions. tests/unit/node/state/test_transactions_mutants.py has more."""

from __future__ import annotations

from cluster.transactions import table
from cluster.transactions.table import TransactionTable
from node.broker.kafka.transactional_producers import TransactionalProducers
from node.coordinator.transaction_coordinator import TransactionCoordinator
from node.partition.reading.fetch import FetchHandler
from node.state.transactions import Transactions
from tests.sim.raft.mutants.mutant import Layer, Mutant, edit
from tests.unit.node.coordinator import test_transaction_coordinator

MUTANTS = (
    Mutant(
        "open transaction is read",
        (),
        "Readers of a topic get the messages of an open transaction.",
        (edit(Transactions.last_stable_offset, ("if first is None", "if True")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "aborted transaction is read",
        (),
        "Readers of a topic get the messages of an aborted transaction.",
        (edit(FetchHandler._is_removed, ("return True", "return False")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "open transactions not in the snapshot",
        (),
        "After a restore, messages that an open transaction published before the snapshot count as committed.",
        (edit(Transactions.restore, ("in rows:", "in rows[:0]:")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "fenced producer commits",
        (),
        "The commit of a fenced transaction commits the newer transaction with the same name.",
        (edit(table._same_serial, ("return (transaction", "return True or (transaction")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "fenced transaction stays open",
        (),
        "The coordinator never tells the partitions of an abandoned transaction that it has ended.",
        (edit(TransactionTable._begin, ("elif previous.state == ONGOING:", "elif False:")),),
        Layer.QUEUES,
        workload="transactions",
    ),
    Mutant(
        "late end of a transaction accepted",
        (),
        "A commit or abort keeps the producer's epoch, so its delayed copy ends the next transaction.",
        (
            edit(
                TransactionalProducers.end_epoch,
                (
                    "        is_exhausted = key.epoch == EPOCH_MAX",
                    "        await self.end(key, committed, tickets)\n"
                    "        return ProducerEpoch(key.producer_id, key.epoch)",
                ),
            ),
        ),
        Layer.GATEWAYS,
        workload="kafka transactions",
    ),
    Mutant(
        "retried end of a transaction refused",
        (),
        "A producer that missed the response to its commit or abort is told that it is fenced.",
        (edit(TransactionTable._complete_epoch, ("transaction.previous != held", "transaction.successor")),),
        Layer.GATEWAYS,
        workload="kafka transactions",
    ),
    Mutant(
        "transaction marker not retried",
        (),
        "The coordinator does not retry a failed marker, so the partition never learns the outcome.",
        (
            edit(
                TransactionCoordinator._on_notified,
                ("self._retry_later(partial(self._notify, key, group))", "pass"),
            ),
        ),
        Layer.QUEUES,
        directed=test_transaction_coordinator.test_failed_marker_is_resent_until_it_is_confirmed,
    ),
    Mutant(
        "new coordinator sends no markers",
        (),
        "A new coordinator does not send the remaining markers of a transaction that was already decided.",
        (edit(TransactionCoordinator.on_role_change, ("self.post(name, always=True)", "pass")),),
        Layer.QUEUES,
        directed=test_transaction_coordinator.test_new_leader_finishes_a_decided_transaction,
    ),
)
