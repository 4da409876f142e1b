"""Warns of valid items in a definitions file that probably do not do what their author meant.

An *item* is a queue, user, binding or the like. Its *place* is the path of keys that leads to it, such as
("queues", "orders"), and the place's *section* is that path without its last key. A file may name an *owner*, so
that several files can manage one cluster without pruning each other's items.

`plan.new_items` are all of the cluster's items after the change, including those that the file does not list.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from difflib import get_close_matches

from cluster.auth.acls import parse_acl
from cluster.auth.issuer_changes import reach_warnings
from cluster.auth.patterns import REGEX_PREFIX, compile_rules, split_rules
from cluster.placement.leaders import unknown_rack_warnings
from gateways.definitions.commands.logins import can_compare, parse_user
from gateways.definitions.export import Item
from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Plan
from gateways.definitions.risks.logins import ROLES
from gateways.definitions.risks.rights import RuleChange
from gateways.definitions.state import State
from plait.common.plural import plural
from plait.wire.backup.entries import (
    BindingEntry,
    IssuerEntry,
    PermissionEntry,
    PolicyEntry,
    SubscriptionEntry,
    TopicEntry,
    UserEntry,
)
from plait.wire.queue_arguments import ARGUMENTS

_LIKE_A_LIST_OR_EXPRESSION = re.compile(r"""[\s,;|"'`$^]|^\.\*""")
"""Finds signs that a permission's glob was meant as a list of names or as a regular expression."""


def likely_mistakes(plan: Plan) -> list[Note]:
    if plan.document.errors:
        return []
    warnings = []
    for place, item in plan.new_items.items():
        # Check only the sections that the file has, and leave other owners' items to their own files.
        if place.section in plan.document.sections and not plan.ownership.other_owners(place):
            warnings += [Note(place, problem) for problem in _check_item(plan, place, item)]
    for place, _ in plan.actions():
        if place.kind == "permissions":
            # A rule for a consumer group reserves that group, which locks out the users without such a rule.
            # Warn whether or not the group is in use, so the names in use (`existing`) are not needed.
            warnings += RuleChange(plan, place, existing={}).reserved_groups(only_in_use=False)
    if plan.prunes and not plan.document.owner:
        warnings += _kept_for_owners(plan)
    return warnings


def _kept_for_owners(plan: Plan) -> Iterator[Note]:
    """Warn of the items that `--prune` keeps because another file's `owner` has applied them.

    A user who applies an older export to roll back would expect them to go.
    """
    by_owner: defaultdict[str, list[Place]] = defaultdict(list)
    for place in plan.new_items:
        is_prunable = place.kind not in ("users", "namespaces") and place.section in plan.document.sections
        if is_prunable and not plan.document.lists(place):
            for owner in plan.ownership.other_owners(place):
                by_owner[owner].append(place)
    for owner, places in by_owner.items():
        yield Note(
            places[0], f"it stays, because only the owner {owner!r} prunes its {plural(len(places), 'item')}"
        )


def _check_item(plan: Plan, place: Place, item: Item) -> Iterator[str]:
    catalogue = plan.after.catalogue
    entry = item.entry
    match entry:
        case TopicEntry() | SubscriptionEntry():
            target = entry.settings.get("dead_letter")
            if target and catalogue.topic(target) is None:
                yield f"its dead-letter queue {target!r} does not exist"
            for name in item.body.get("amqp", ()):
                yield from _misspelled("argument", name, ARGUMENTS)
            yield from unknown_rack_warnings(entry.settings.get("leader_rack"), catalogue.hosts())
        case PolicyEntry() if "leader_rack" in entry.definition:
            yield from unknown_rack_warnings(entry.definition["leader_rack"], catalogue.hosts())
        case BindingEntry() if entry.attributes and catalogue.topic(entry.destination) is None:
            # A binding with attributes is an SNS subscription.
            yield "its queue does not exist"
        case UserEntry():
            for tag in entry.tags:
                yield from _misspelled("tag", tag, ROLES)
            yield from _check_password(plan, place)
        case IssuerEntry():
            issuers = catalogue.accounts.issuers.by_name
            yield from reach_warnings(issuers[entry.name], issuers.values())
            for user in issuers[entry.name].mappings().values():
                if not catalogue.accounts.exists(user):
                    yield f"it maps to the user {user!r}, who does not exist"
        case PermissionEntry():
            yield from _check_permissions(plan.after, place, entry)


def _check_password(plan: Plan, place: Place) -> Iterator[str]:
    body = plan.document.items["users"].get(place)  # None if the file does not list the user
    given = parse_user(body)  # None gives a user without a password
    if not given.password_hash:
        return
    # The `plait` command hashes the file's passwords. Version 0.3 of it chooses other salts than the stored ones.
    if not can_compare(plan.after, place.name, given.password_hash):
        yield "its password stays, because this command's hash cannot be compared with it; upgrade the command"
    old = plan.after.catalogue.accounts.old_passwords.get(place.name)
    if old is not None and old != plan.before.catalogue.accounts.old_passwords.get(place.name):
        yield f"its old password, and the connections that use it, end in {old.kept_ms // 1_000:,} s (keep_old_ms)"


def _misspelled(kind: str, word: str, known: tuple[str, ...]) -> Iterator[str]:
    if word not in known:
        for similar in get_close_matches(word[:100], known, n=1, cutoff=0.85):
            yield f"the {kind} {word!r} has no effect; did you mean {similar}?"


def _check_permissions(state: State, place: Place, entry: PermissionEntry) -> Iterator[str]:
    acls = [parse_acl(text) for text in split_rules(entry.acls)]
    globs = [acl.glob for acl in acls]
    for pattern in entry.read, entry.write, entry.configure, entry.view, entry.group, entry.create:
        globs += split_rules(pattern)
    for glob in globs:
        is_odd = not glob.startswith(REGEX_PREFIX) and _LIKE_A_LIST_OR_EXPRESSION.search(glob)
        if is_odd and not _matches_a_name(state, place, glob):
            yield (
                f"the pattern {glob!r} stands for names with exactly these characters; "
                f"give each name its own rule, and begin a regular expression with {REGEX_PREFIX}"
            )
    for acl in acls:
        if acl.allows:  # the remaining warnings are about deny rules
            continue
        if state.access.is_administrator(entry.user):
            yield f"the rule {acl.text!r} has no effect on an administrator"
        elif acl.resource == "topic" and not _matches_a_name(state, place, acl.glob):
            yield f"the rule {acl.text!r} matches no queue, topic or exchange of this namespace yet"


def _matches_a_name(state: State, place: Place, glob: str) -> bool:
    view = state.names.view(place.namespace)
    if state.catalogue.topic(view.qualify(glob)) is not None:
        return True
    names = [view.unqualify(topic.name) for topic in state.catalogue.topics() if view.has(topic.name)]
    names += [exchange.name for exchange in state.tables.exchanges.all(state.names.vhost_at(place))]
    return any(rule.matches(name) for rule in compile_rules(glob) for name in names)
