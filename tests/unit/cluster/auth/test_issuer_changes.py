"""A change of an issuer grants nothing by surprise, and older nodes can read it."""

from itertools import combinations_with_replacement

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.auth.issuer_changes import check_keeps_mappings, fallthrough_users, overtaken_users, reach_warnings
from cluster.auth.issuers import Issuer
from cluster.catalogue.backup import encoded_entries, restore_commands
from cluster.catalogue.machine import Catalogue
from cluster.model.account_commands import PutIssuer
from plait.wire.backup.entries import decode_entry
from plait.wire.errors import BadRequest, Unavailable
from tests.unit.cluster.auth.accounts_helpers import apply, cluster

VALUES = "abcd"
MAPPINGS = st.lists(st.tuples(st.sampled_from(VALUES), st.sampled_from("xyz")), min_size=1, max_size=6)


def issuer(*users, name="main", **fields):
    return Issuer(name, f"https://{name}.example", "plait", users=list(users), **fields)


@pytest.mark.parametrize(("claim", "values_max"), [("sub", 1), ("groups", len(VALUES))])
@given(mappings=MAPPINGS, data=st.data())
def test_fallthrough_names_exactly_the_users_that_some_token_gains(claim, values_max, mappings, data):
    kept = data.draw(st.permutations(mappings))[: data.draw(st.integers(1, len(mappings)))]
    old = issuer(*mappings, user_claim=claim)
    new = issuer(*kept, user_claim=claim)
    tokens = map(list, combinations_with_replacement(VALUES, values_max))
    gained = {new.user_of(values) for values in tokens if new.user_of(values) != old.user_of(values)}
    assert fallthrough_users(old, new) == sorted(gained - {""})


def test_new_or_edited_mapping_is_no_fallthrough():
    old = issuer(("a", "x"), ("b", "y"), user_claim="groups")
    assert fallthrough_users(old, issuer(("c", "z"), ("a", "z"), ("b", "y"), user_claim="groups")) == []


def test_new_mapping_overtakes_only_the_later_ones_of_a_list_claim():
    old = [("a", "x"), ("b", "y")]
    new = [("a", "x"), ("c", "z"), ("b", "y")]
    assert overtaken_users(issuer(*old, user_claim="groups"), issuer(*new, user_claim="groups")) == ["y"]
    assert overtaken_users(issuer(*old), issuer(*new)) == []


def test_last_mapping_goes_only_on_request():
    mapped = issuer(("a", "x"))
    check_keeps_mappings(None, issuer(), False)
    check_keeps_mappings(issuer(), issuer(), False)
    check_keeps_mappings(mapped, issuer(), True)
    with pytest.raises(BadRequest, match="remove the issuer"):
        check_keeps_mappings(mapped, issuer(), False)
    with pytest.raises(BadRequest, match="both"):
        check_keeps_mappings(mapped, mapped, True)


def test_logged_removal_of_the_last_mapping_replays():
    catalogue = cluster(8)
    for version in (issuer(("a", "x")), issuer()):
        assert apply(catalogue, PutIssuer(version.to_fields(), 0)).changed


def test_issuer_without_mappings_gets_warnings():
    assert reach_warnings(issuer(), [issuer()]) == []
    issuers = [issuer(), issuer(("a", "billing"), name="partner"), issuer(name="open")]
    mapped, unmapped = reach_warnings(issuers[0], issuers)
    assert "'partner' ('billing')" in mapped
    assert "any user of issuer 'open'" in unmapped
    assert reach_warnings(issuers[1], issuers) == []


@pytest.mark.parametrize("field", [{"audience_claim": "client_id"}, {"expand_claim": True}, {"kubernetes": True}])
def test_new_field_needs_level_9_and_survives_snapshot_and_backup(field):
    command = PutIssuer(issuer(**field).to_fields(), 0)
    assert isinstance(apply(cluster(8), command).error, Unavailable)
    catalogue = cluster(9)
    assert apply(catalogue, command).changed
    copy = Catalogue()
    copy.restore(catalogue.snapshot())
    (entry,) = map(decode_entry, encoded_entries(copy))
    assert restore_commands(entry, cluster(9), 0, []) == [command]
