"""The replicated authentication state."""

import pytest

from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import CreateAccount, EnableAuthentication
from tests.unit.cluster.auth.accounts_helpers import HASH, apply, cluster

ENABLE = EnableAuthentication(HASH, b"key", False, 0)


@pytest.mark.parametrize(("features", "enabled"), [(5, False), (6, True)])
def test_authentication_needs_level_6_and_survives_a_snapshot(features, enabled):
    catalogue, restored = cluster(features), Catalogue()
    assert apply(catalogue, ENABLE).changed == enabled
    restored.restore(catalogue.snapshot())
    assert restored.accounts.enabled == enabled
    assert restored.accounts.password_hash("admin") == (HASH if enabled else "")


def test_repeated_create_succeeds_and_shows_no_hash():
    catalogue, create = cluster(6), CreateAccount("kim", HASH, False, 0)
    assert apply(catalogue, create).changed
    again = apply(catalogue, create)
    assert (again.changed, again.error) == (False, None)
    assert HASH not in repr([again, ENABLE])
