"""Commands for users and token issuers.

A changed password is *rotated*: the old one stays valid for `keep_old_ms`, so that running programs can switch.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from cluster.auth.issuer_changes import check_keeps_mappings
from cluster.auth.issuers import Issuer
from cluster.auth.passwords import check_new_hash, parse_pair
from cluster.model.account_commands import PutAccountKeepingLogins, PutIssuer, RotatePassword, SetDefaultNamespace
from cluster.model.commands import Command
from gateways.definitions import schema
from gateways.definitions.places import Place
from gateways.definitions.schema import Table, convert
from gateways.definitions.state import State
from gateways.definitions.values import with_units
from node.broker.auth.users import check_new_name
from plait.wire.errors import NotFound


class IssuerWithKeys(NamedTuple):
    issuer: Issuer
    claim_is_user: bool
    """Confirms that a token's claim names its user directly. Needed to remove the issuer's last user mapping."""


def parse_user(body: Any) -> schema.User:
    return convert(with_units(convert(body, Table)), schema.User)


def put_user(state: State, place: Place, body: Any) -> Iterator[Command]:
    name = place.name
    new = parse_user(body)
    old = state.tables.users.get(name)
    if old is None:
        check_new_name(name)
    if state.tables.vhosts.of_namespace(new.namespace) is None:
        raise NotFound(f"there is no namespace {new.namespace!r:.100}; list it under `namespaces`")
    # `pair` is one string with the password's SCRAM verifiers for SHA-256 and SHA-512.
    pair = new.password_hash or ""
    has_password = old is not None and bool(old.password or old.password_sha512)
    if pair and not has_password:  # the user's first password, which needs no rotation
        yield PutAccountKeepingLogins(name, check_new_hash(pair), keep_password=False, tags=new.tags)
    else:  # the file gives no password, or the user already has one, which only a rotation may change
        yield PutAccountKeepingLogins(name, password_hash="", keep_password=True, tags=new.tags)
        if new.keep_old_ms == 0:
            yield from _end_rotation(state, name)
        # Rotate only if the file's password is known to differ from the stored one.
        if pair and can_compare(state, name, pair) and not state.catalogue.accounts.has_password(name, pair):
            yield RotatePassword(name, pair, new.keep_old_ms, state.clock.wall_ms())
    yield SetDefaultNamespace(name, new.namespace)


def _end_rotation(state: State, user: str) -> Iterator[Command]:
    """Invalidate the password that an earlier rotation replaced. While it is valid, it blocks another rotation.

    Rotating to the current password with `keep_old_ms=0` does that.
    """
    accounts = state.catalogue.accounts
    if user in accounts.old_passwords:
        yield RotatePassword(user, accounts.password_hash(user), keep_old_ms=0, log_time_ms=state.clock.wall_ms())


def can_compare(state: State, user: str, pair: str) -> bool:
    """Return whether a hash has the user's current salts, so that it can be compared with the stored one.

    The CLI of version 0.3 chooses other salts.
    """
    saltings = state.catalogue.accounts.saltings(user)
    verifiers = parse_pair(pair)
    return all(verifier.salting == saltings[mechanism] for mechanism, verifier in verifiers.items())


def put_issuer(state: State, place: Place, given: IssuerWithKeys) -> Iterator[Command]:
    old = state.catalogue.accounts.issuers.by_name.get(place.name)
    check_keeps_mappings(old, given.issuer, given.claim_is_user)
    yield PutIssuer(given.issuer.to_fields())
