"""A catalogue snapshot is loaded in steps, and installed at once."""

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import CreateTopic
from cluster.model.definition_commands import Bind
from cluster.model.table_loading import STEP_ROWS
from replication.machine.interface import run_steps
from tests.unit.cluster.logged_catalogue import modern


def snapshot_with(partitions, bindings):
    harness = modern()
    harness.value(CreateTopic("queue", "q", {"partitions": partitions}, 1))
    for number in range(bindings):
        harness.value(Bind("/", "amq.topic", "queue", "q", f"key.{number}", {}, 1))
    return harness.catalogue.snapshot()


def test_the_steps_grow_with_partitions_and_bindings():
    def steps(partitions, bindings):
        return len(list(Catalogue.stage(snapshot_with(partitions, bindings))))

    assert steps(4 * STEP_ROWS, 3 * STEP_ROWS) == steps(1, 0) + 4 + 3


def test_references_to_tables_survive_the_install_and_the_freeing():
    catalogue, snapshot = modern().catalogue, snapshot_with(2, 3)
    exchanges, assignments = catalogue.definitions.exchanges, catalogue.assignments
    staged = run_steps(Catalogue.stage(snapshot))
    assert not catalogue.install(staged, min_index=1_000)
    assert catalogue.topic("q") is None
    assert catalogue.install(staged, min_index=0)
    run_steps(staged.free())
    assert catalogue.snapshot() == snapshot
    assert len(exchanges.bindings) == 3
    assert assignments.get(catalogue.topic("q").groups[1]) is not None
