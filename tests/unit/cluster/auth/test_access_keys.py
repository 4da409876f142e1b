"""The replicated table of access keys."""

import random

import pytest

from cluster.auth.access_keys import KEYS_PER_USER_MAX
from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import CreateAccessKey, CreateAccount, DeleteAccessKey, DeleteAccount
from tests.unit.cluster.auth.accounts_helpers import HASH, apply, cluster

USERS = ("kim", "lee")


@pytest.mark.parametrize("seed", range(3))
def test_keys_follow_a_model_through_snapshots(seed):
    rng, catalogue, model = random.Random(seed), cluster(6), {}
    for user in USERS:
        apply(catalogue, CreateAccount(user, HASH, False, 0))
    for _ in range(300):
        user, key_id, secret = rng.choice(USERS), f"{rng.randrange(40):020}", f"secret-{rng.randrange(2)}"
        held = [each for each, (owner, _) in model.items() if owner == user]
        roll = rng.random()
        if roll < 0.7:
            result = apply(catalogue, CreateAccessKey(user, key_id, secret, 0))
            if key_id not in model and len(held) < KEYS_PER_USER_MAX:
                model[key_id] = user, secret
            assert (result.error is None) == (model.get(key_id) == (user, secret))
            assert secret not in repr(result)
        elif roll < 0.98:
            assert (apply(catalogue, DeleteAccessKey(user, key_id, 0)).error is None) == (key_id in held)
            if key_id in held:
                del model[key_id]
        else:
            apply(catalogue, DeleteAccount(user, 0))
            assert apply(catalogue, CreateAccessKey(user, key_id, secret, 0)).error
            apply(catalogue, CreateAccount(user, HASH, False, 0))
            model = {each: value for each, value in model.items() if each not in held}
        snapshot, catalogue = catalogue.snapshot(), Catalogue()
        catalogue.restore(snapshot)
        assert catalogue.snapshot() == snapshot
        keys = catalogue.accounts.keys
        assert {key.key_id: (key.user, key.secret) for name in USERS for key in keys.of(name)} == model


def test_keys_need_level_6():
    error = apply(cluster(5), CreateAccessKey("kim", "K" * 20, "s" * 40, 0)).error
    assert "level" in str(error)
