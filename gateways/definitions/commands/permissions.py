"""Turns the permissions in a definitions file into commands that replace those of several users in one namespace.

A user has several *rights*, such as "read" or "acls". Each is a list of rules, which is stored as one string with
a rule per line. A `Place` is the position of an entry in the file.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import asdict

from cluster.auth.acls import normalize_acl
from cluster.auth.patterns import join_rules, split_rules
from cluster.auth.users import NO_PERMISSIONS, Permissions, check_lengths
from cluster.model.commands import Command
from cluster.model.definition_commands import ReplacePermissions
from gateways.definitions import schema
from gateways.definitions.places import EVERY_USER, Place
from gateways.definitions.schema import convert
from gateways.definitions.state import State
from plait.wire.errors import BadRequest, NotFound


def parse_permissions(state: State, place: Place, body: Any) -> Permissions | None:
    """Return the permissions to store, or None to remove the entry.

    Existing rules keep their stored order, so that reordering them in the file is not a change.
    """
    if place.name != EVERY_USER and not state.catalogue.accounts.exists(place.name):
        raise NotFound(f"there is no user {place.name!r:.100}; list it under `users`")
    old = state.tables.users.permissions(place.user, state.names.vhost_at(place)) or NO_PERMISSIONS
    patterns = {}
    for right, given in asdict(convert(body, schema.Permission)).items():
        rules = [given] if isinstance(given, str) else given
        if right == "acls":
            rules = [normalize_acl(rule) for rule in rules]
        elif rules and place.name == EVERY_USER:
            raise BadRequest(f"'{EVERY_USER}' stands for every Kafka user, and takes only `acls`")
        kept = [rule for rule in split_rules(getattr(old, right)) if rule in rules]
        patterns[right] = join_rules(kept + rules)  # it drops duplicates, so only the new rules follow `kept`
    new = Permissions(**patterns)
    check_lengths(new)
    if place.name == EVERY_USER and not new.acls:
        return None
    return new


def put_permissions(state: State, vhost: str, by_user: dict[str, Permissions | None]) -> Iterator[Command]:
    """Yield the command that sets each user's permissions. None removes them."""
    granted = {user: new for user, new in by_user.items() if new is not None}
    cleared = [user for user in by_user if user not in granted]
    yield ReplacePermissions(vhost, {user: asdict(new) for user, new in granted.items()}, cleared)
