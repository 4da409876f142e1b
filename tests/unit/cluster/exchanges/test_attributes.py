"""Attributes of fanout exchanges and their bindings live exactly as long as their owners."""

import random

import pytest

from cluster.catalogue import handlers
from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.catalogue.machine import Catalogue
from cluster.exchanges import attributes
from cluster.model.commands import (
    ActivateFeatures,
    Bootstrap,
    CreateTopic,
    DeleteTopic,
    RegisterNode,
    encode_command,
)
from cluster.model.definition_commands import ConfigureFanout, DeleteExchange, Unbind
from plait.wire.backup.entries import decode_entry
from plait.wire.errors import LimitReached, Unavailable


def apply(catalogue, command):
    return handlers.apply_command(catalogue, catalogue.applied_index + 1, encode_command(command))


def started(features=6):
    catalogue = Catalogue()
    apply(catalogue, Bootstrap("x", 0))
    apply(catalogue, RegisterNode(1, "n", 1, 1, features=features))
    return catalogue


@pytest.mark.parametrize("features", [6, 7])
@pytest.mark.parametrize("seed", range(5))
def test_random_commands_match_a_model_across_snapshots(seed, features):
    rng, catalogue, queues, model = random.Random(seed), started(7), set(), {}
    apply(catalogue, ActivateFeatures(features, 0))
    for _ in range(300):
        exchange, queue, step = rng.choice("ab"), rng.choice(["", "q", "r"]), rng.random()
        owner = exchange, queue
        if step < 0.65:
            create, changes = rng.random() < 0.5, {rng.choice("xy"): rng.choice(["1", "2", None])}
            apply(catalogue, ConfigureFanout("/", exchange, queue, create, changes, 0))
            can_bind = queue in queues or (features == 7 and any(changes.values()))
            can_create = not queue or (can_bind and (exchange, "") in model)
            if owner not in model and can_create if create else owner in model:
                model[owner] = {k: v for k, v in {**model.get(owner, {}), **changes}.items() if v is not None}
        elif step < 0.7:
            apply(catalogue, DeleteExchange("/", exchange, False, 0))
            model = {key: value for key, value in model.items() if key[0] != exchange}
        elif queue and step < 0.8:
            apply(catalogue, Unbind("/", exchange, "queue", queue, "", {}, 0))
            model.pop(owner, None)
        elif queue and step < 0.85:
            apply(catalogue, DeleteTopic(queue, 0, 0))
            if queue in queues:
                model = {key: value for key, value in model.items() if key[1] != queue or value}
            queues.discard(queue)
        elif queue:
            apply(catalogue, CreateTopic("queue", queue, {}, 0))
            queues.add(queue)
        if rng.random() < 0.2:
            snapshot, catalogue = catalogue.snapshot(), Catalogue()
            catalogue.restore(snapshot)
            assert catalogue.snapshot() == snapshot
        table = catalogue.definitions.exchanges
        assert len(table) + len(table.bindings) == len(model)
        for each in [(name, bound) for name in "ab" for bound in ("", "q", "r")]:
            assert table.attributes.get(("/", *each)) == model.get(each, {})


def test_backup_keeps_a_subscription_whose_queue_is_missing():
    original, restored = started(7), started(7)
    for each in original, restored:
        apply(each, ActivateFeatures(7, 0))
    apply(original, ConfigureFanout("/", "a", "", True, {}, 0))
    apply(original, ConfigureFanout("/", "a", "q", True, {"x": "1"}, 0))
    for entry in map(decode_entry, encoded_entries(original)):
        for command in restore_commands(entry, restored, 0, []):
            assert apply(restored, command).error is None
    assert restored.definitions.exchanges.attributes.get(("/", "a", "q")) == {"x": "1"}


def test_size_limits_refuse_the_whole_command(monkeypatch):
    monkeypatch.setattr(attributes, "TOTAL_BYTES_MAX", 100_000)
    catalogue = started()

    def create(name, size):
        return apply(catalogue, ConfigureFanout("/", name, "", True, {"a": "x" * size}, 0)).error

    assert isinstance(create("a", 70_000), LimitReached)
    assert create("b", 60_000) is None
    assert isinstance(create("c", 60_000), LimitReached)
    assert len(catalogue.definitions.exchanges) == 1
    apply(catalogue, DeleteExchange("/", "b", False, 0))
    assert create("c", 60_000) is None


def test_attributes_need_feature_level_6():
    assert isinstance(apply(started(5), ConfigureFanout("/", "a", "", True, {}, 0)).error, Unavailable)
