"""Finds the users who would lose a right, or gain one because a rule is removed.

A user loses a right if one of its allow rules goes, a deny rule comes, or a group is reserved for others. For each
such rule, the broker's own checks are asked about sample names, before and after. A user gains a right from a
removal only if a deny rule goes, or a group is no longer reserved.

A consumer group is *reserved* once a user's `group` rule matches it, which excludes users without one. A
*sample name* is a made-up name that matches a rule's pattern, such as "orders.*". The pattern is in `rule.glob`
even if it is a regular expression, but a regular expression has no sample name.

A `Plan` is what `plait apply` would change, and has the `State` of the cluster `before` and `after`. A `Place` is
the position of an item in the definitions file, such as one user's permissions in one namespace.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice

from cluster.auth.acls import OPERATIONS, StoredAcl, parse_acl
from cluster.auth.patterns import (
    EVERY_NAME,
    NO_NAME,
    compile_rules,
    sample_name,
    shortest_name,
    shown_name,
    split_rules,
)
from cluster.auth.principal import Principal
from cluster.auth.users import EVERYONE, NO_PERMISSIONS
from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Plan
from gateways.definitions.risks.routes import queues_with_new_routes
from gateways.definitions.risks.usage import Usage
from gateways.definitions.state import State
from node.broker.access.guard import Guard
from node.broker.auth.reserved_groups import excluded_readers
from node.broker.auth.rights import CONFIGURE, Right
from plait.common.plural import listing

NAMES_PER_RULE = 20
"""How many existing names are tried for a rule, besides the sample names."""
_TOPIC_RIGHTS: tuple[Right, ...] = ("read", "write", "configure", *CONFIGURE, "describe", "describe_configs")
"""CONFIGURE has the finer rights that make up "configure", such as "create" and "delete"."""


def changed_rights(plan: Plan, usage: Usage) -> Iterator[Note]:
    has_logins = plan.before.catalogue.accounts.enabled
    existing = _existing_names(plan, usage)
    for place, _ in plan.actions():
        if place.kind != "permissions":
            continue
        change = RuleChange(plan, place, existing)
        yield from change.dropped_deny_rules()
        if has_logins:
            yield from change.lost_rights()
            yield from change.opened_groups()
            # If the groups in use are unknown, any group may be in use.
            yield from change.reserved_groups(only_in_use=usage.groups is not None)
    if has_logins:
        yield from _denied_routes(plan.before, plan.after)


class RuleChange:
    """The change of one item of `permissions`."""

    def __init__(self, plan: Plan, place: Place, existing: dict[tuple[str, str], list[str]]) -> None:
        """`existing` maps (namespace, resource type), such as ("shop", "topic"), to the names in use."""
        self._before = plan.before
        self._after = plan.after
        self._place = place
        self._existing = existing
        old = _rules(plan.before, place, place.user)
        self._new_rules = _rules(plan.after, place, place.user)
        self._removed = [rule for rule in old if rule not in self._new_rules]
        self._added = [rule for rule in self._new_rules if rule not in old]

    def dropped_deny_rules(self) -> Iterator[Note]:
        remaining = self._new_rules + _rules(self._after, self._place, EVERYONE)
        for rule in self._removed:
            if not rule.allows and not any(_covers(other, rule) for other in remaining):
                yield Note(self._place, f"would drop the rule {rule.text!r}")

    def lost_rights(self) -> Iterator[Note]:
        narrowing = [rule for rule in self._removed if rule.allows]
        narrowing += [rule for rule in self._added if not rule.allows]
        users = [self._place.user]
        if self._place.user == EVERYONE:
            users = [user.name for user in self._before.tables.users.all()]
        for rule in narrowing:
            existing = self._existing_matches(rule)
            users_by_lost_right = defaultdict(list)
            for user in users:
                lost = self._lost_right(user, rule, existing)
                if lost:
                    users_by_lost_right[lost].append(user)
            for lost, affected in users_by_lost_right.items():
                yield Note(self._place, f"would take {lost} from {listing(affected)}")

    def reserved_groups(self, only_in_use: bool) -> Iterator[Note]:
        """Report the consumer groups that an added rule reserves for this user, and so refuses to others.

        `only_in_use` skips groups that do not exist yet, unless the rule matches every group.
        """
        for rule in self._added:
            with_sample = not only_in_use or rule.glob in EVERY_NAME
            for name, readers in self._exclusions(rule, self._before, self._after, with_sample):
                yield Note(
                    self._place, f"would reserve the group {name!r}, and so refuse it to {listing(readers)}"
                )

    def opened_groups(self) -> Iterator[Note]:
        for rule in self._removed:
            for name, readers in self._exclusions(
                rule, open_state=self._after, reserved_state=self._before, with_sample=True
            ):
                yield Note(self._place, f"would open the reserved group {name!r} to {listing(readers)}")

    def _exclusions(
        self, rule: StoredAcl, open_state: State, reserved_state: State, with_sample: bool
    ) -> Iterator[tuple[str, list[str]]]:
        """Yield at most one (group, users) pair, as an example of whom a `group` rule excludes.

        The group matches the rule. The users may join it in `open_state`, but not in `reserved_state`.
        `with_sample` tries the rule's sample name in addition to the existing groups.
        """
        if rule.resource != "group" or not rule.allows:
            return
        namespace = self._place.namespace
        names = self._existing_matches(rule)
        if with_sample:
            # A regular expression has no sample name, so its own text is used instead.
            names.append(sample_name(rule.glob) or rule.glob)
        for name in names:
            # An expression need not match its own text, so that text is assumed to be reserved.
            is_expression_text = name == rule.glob and sample_name(rule.glob) is None
            is_reserved = is_expression_text or reserved_state.access.is_reserved(namespace, name)
            if not is_reserved or open_state.access.is_reserved(namespace, name):
                continue
            # Report only the other users who have a rule to read something in this namespace.
            readers = [
                user
                for user in excluded_readers(reserved_state.catalogue, namespace, name)
                if (namespace, "read") in open_state.access.rules(user) and user != self._place.user
            ]
            if readers:
                yield shown_name(name), readers
                return

    def _lost_right(self, user: str, rule: StoredAcl, existing: list[str]) -> str:
        """Describe one thing that the user can no longer do, or return ""."""
        namespace = self._place.namespace
        old = _guard(self._before, user, namespace)
        new = _guard(self._after, user, namespace)
        if old.unrestricted or new.unrestricted or not self._before.catalogue.accounts.exists(user):
            return ""  # logins.py reports an administrator who is demoted
        held = _rules(self._before, self._place, user) + _rules(self._before, self._place, EVERYONE)
        # Also try the sample names of the user's other rules. If this rule denies "*" and another allows
        # "orders.*", only the other rule's sample shows the loss.
        samples = [sample_name(other.glob) for other in [rule, *held] if other.resource == rule.resource]
        samples += [shortest_name(sample) for sample in samples if sample]  # each `*` may also match no text
        for name in existing + _matching(rule, filter(None, samples)):
            kept = set(_operations(new, rule.resource, name))
            for operation in _operations(old, rule.resource, name):
                if operation not in kept:
                    kind = "" if rule.resource == "topic" else f"{rule.resource} "
                    return f"{operation} on {kind}{shown_name(name)!r}"
        if self._before.access.is_member(user, namespace) and not self._after.access.is_member(user, namespace):
            return "the right to connect"
        # A rule without a sample cannot be tried, so assume a loss unless another rule covers it.
        # NO_NAME is an exception: it gives a right on no name, only the membership that was checked above.
        has_no_sample = sample_name(rule.glob) is None and rule.glob != NO_NAME
        if has_no_sample and not any(_covers(other, rule) for other in self._new_rules if other != rule):
            return f"{rule.operation} on {rule.glob!r}"
        return ""

    def _existing_matches(self, rule: StoredAcl) -> list[str]:
        return _matching(rule, self._existing.get((self._place.namespace, rule.resource), ()))


def _rules(state: State, place: Place, user: str) -> list[StoredAcl]:
    """Return a user's ACLs, and its grants in the same form."""
    granted = state.tables.users.permissions(user, state.names.vhost_at(place)) or NO_PERMISSIONS
    rules = [parse_acl(text) for text in split_rules(granted.acls)]
    rules += [StoredAcl("group", "read", glob, allows=True) for glob in split_rules(granted.group)]
    for right in "read", "write", "configure", "view", "create":
        rules += [StoredAcl("topic", right, glob, allows=True) for glob in split_rules(getattr(granted, right))]
    return rules


def _covers(wider: StoredAcl, rule: StoredAcl) -> bool:
    """Return whether `wider` makes `rule` redundant. Its pattern must be the same, or match every name.

    Spaces around the pattern of `rule` are ignored, so that correcting that typo is not a risk.
    """
    if (wider.resource, wider.allows) != (rule.resource, rule.allows):
        return False
    return wider.operation in ("all", rule.operation) and wider.glob in (rule.glob.strip(), *EVERY_NAME)


def _matching(rule: StoredAcl, names: Iterable[str]) -> list[str]:
    compiled = compile_rules(rule.glob)
    matching = (name for name in names for pattern in compiled if pattern.matches(name))
    return list(islice(matching, NAMES_PER_RULE))


def _guard(state: State, user: str, namespace: str) -> Guard:
    return Guard(state.access, Principal(user), state.names.view(namespace))


def _operations(guard: Guard, resource: str, name: str) -> Iterator[str]:
    """Yield what a user may do with a name."""
    key = guard.names.qualify(name)
    if resource == "topic":
        yield from (right for right in _TOPIC_RIGHTS if guard.is_granted(key, right))
        if guard.may_view(key):
            yield "view"
        if guard.is_granted(key, "read") and not guard.is_denied("delete", key):
            yield "purge"
        if guard.may_share("write", key) and not guard.is_denied("write", key):
            yield "write through exchanges"
    elif resource == "group":
        for operation in "read", "delete":
            if not guard.why_refused(partial(guard.used_group_key, name, operation)):
                yield operation
        if guard.may_view_group(key, ()):
            yield "describe"
    elif resource == "transactional_id":
        for operation in "write", "describe":
            if guard.may_use_transaction(key, guard.user, operation):
                yield operation
    elif resource == "cluster":
        yield from (operation for operation in OPERATIONS if guard.acl(resource, operation))


def _existing_names(plan: Plan, usage: Usage) -> dict[tuple[str, str], list[str]]:
    names = defaultdict(list)
    for place in plan.old_items:
        if place.kind in ("queues", "topics", "exchanges"):
            names[place.namespace, "topic"].append(place.name)
    for key in sorted(usage.groups or ()):
        place = plan.before.names.place_of("groups", key)
        names[place.namespace, "group"].append(place.name)
    return names


def _denied_routes(before: State, after: State) -> Iterator[Note]:
    """Report the users whose publishes a new route would make fail.

    A publish is refused as a whole if an exchange routes it to a queue that its user may not write to.
    """
    for vhost in before.tables.vhosts.all():
        namespace = vhost.namespace
        # `acls` is one text with all of a user's ACLs, in which a deny rule begins with "deny ".
        has_deny_rules = any("deny " in granted.acls for granted in after.tables.users.permissions_in(vhost.name))
        if not has_deny_rules:
            continue
        for exchange in before.tables.exchanges.all(vhost.name):
            added = queues_with_new_routes(before, after, namespace, exchange.name)
            if not added:
                continue
            place = Place.of("exchanges", exchange.name, namespace=namespace)
            refused = []
            for user in before.tables.users.all():
                may_publish = _guard(before, user.name, namespace).is_granted(before.names.key_at(place), "write")
                guard = _guard(after, user.name, namespace)
                if may_publish and any(guard.is_denied("write", key) for key in added):
                    refused.append(user.name)
            if refused:
                yield Note(
                    place, f"would refuse the publishes of {listing(refused)}: a deny rule forbids a new route"
                )
