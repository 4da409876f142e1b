"""Finds the logins that would fail, or would select another user or role, if a definitions file were applied.

A `Plan` has the cluster's definitions `before` and `after` the file.

An issuer's `users` are an ordered list of *mappings*, each from a claim's value to a user. The first mapping that
matches a token applies. Without mappings, the claim itself names the user.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.auth.accounts import ADMINISTRATOR, IMPERSONATOR, MONITORING
from cluster.auth.issuer_changes import fallthrough_users, overtaken_users, successors
from cluster.auth.issuers import Issuer
from cluster.auth.users import User
from gateways.definitions.password_files import users_with_file_passwords
from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Plan
from node.broker.access.policies import POLICYMAKER
from node.broker.auth.login import Login
from plait.common.plural import listing

ROLES = (ADMINISTRATOR, IMPERSONATOR, MONITORING, POLICYMAKER)
"""The tags that give rights."""
_TOKEN_CHECKS = ("url", "audience", "audience_claim", "user_claim", "expand_claim", "fetches_keys")


def changed_logins(plan: Plan) -> Iterator[Note]:
    from_files = users_with_file_passwords(plan.before)
    for old_user in plan.before.tables.users.all():
        new_user = plan.after.tables.users.get(old_user.name)
        assert new_user is not None, "a file deletes no user"
        for problem in _compare_user(old_user, new_user):
            yield Note(Place.of("users", old_user.name), problem)
        if old_user.password and new_user.password != old_user.password:
            for problem in _compare_passwords(plan, new_user, is_from_file=old_user.name in from_files):
                yield Note(Place.of("users", old_user.name), problem)
    new_issuers = plan.after.catalogue.accounts.issuers.by_name
    old_issuers = plan.before.catalogue.accounts.issuers.by_name
    for name, old_issuer in old_issuers.items():
        place = Place.of("issuers", name)
        for problem in _compare_issuer(old_issuer, new_issuers.get(name)):
            yield Note(place, problem)
        # A token belongs to the first issuer that matches it. So if this issuer is deleted, the later ones with
        # the same URL, which `successors` names, could take over its tokens.
        later_names = successors(old_issuer, old_issuers.values())
        remaining = [later_name for later_name in later_names if later_name in new_issuers]
        if remaining and name not in new_issuers:
            yield Note(place, f"would leave its tokens to {listing(remaining)}, if they have that audience too")


def lost_own_login(plan: Plan, login: Login) -> Iterator[Note]:
    """Report a plan that ends the login with which the file is applied.

    A new password counts too: the old one stays valid for a while, but a later run would fail.
    """
    before = plan.before.catalogue.accounts
    after = plan.after.catalogue.accounts
    user = login.principal.user
    if not login.survives(before):  # its credential is already outdated, so the plan is not the cause
        return
    has_new_password = before.password_hash(user) != after.password_hash(user)
    # An external login used a token or certificate, so the password does not matter to it.
    if not login.survives(after) or (has_new_password and not login.principal.is_external):
        yield Note(Place.of("users", user), "would lose the login with which it applies this file")


def _compare_passwords(plan: Plan, new: User, is_from_file: bool) -> Iterator[str]:
    replaced = plan.before.catalogue.accounts.old_passwords.get(new.name)
    if replaced is not None and replaced.matches(new.password, new.password_sha512):
        yield "would get back the password that a rotation has replaced; is its password_file out of date?"
    elif not is_from_file:
        yield "would lose a password that no file is known to have set; is its password_file out of date?"


def _compare_user(old: User, new: User) -> Iterator[str]:
    if old.namespace != new.namespace:
        yield "would change the namespace in which its programs work"
    lost = [tag for tag in old.tags if tag in ROLES and tag not in new.tags]
    if ADMINISTRATOR in new.tags:  # an administrator has every other role except that of impersonator
        lost = [tag for tag in lost if tag == IMPERSONATOR]
    if lost:
        yield f"would lose the rights of the tag {listing(lost)}"


def _compare_issuer(old: Issuer, new: Issuer | None) -> Iterator[str]:
    if new is None:
        yield "would be deleted, which ends the logins with its tokens"
        return
    changed = [name for name in _TOKEN_CHECKS if getattr(old, name) != getattr(new, name)]
    if changed:
        yield f"would accept other tokens than it does now ({', '.join(changed)})"
    if not new.fetches_keys and any(key not in new.keys for key in old.keys):
        yield "would refuse the tokens that a removed key has signed"
    if new.close_on_expiry and not old.close_on_expiry:
        yield "would close the connections whose tokens have expired"
    if new.users and not old.users:
        yield "would refuse the tokens that name a user who is not mapped"
    remapped_values = [value for value, _ in old.users if new.user_of(value) != old.user_of(value)]
    lost = sorted({old.user_of(value) for value in remapped_values})
    if lost:
        yield f"would no longer let the same tokens log in as {listing(lost)}"
    # A token can match several mappings. Without the first of them, it logs in as the user of the next one.
    gained = fallthrough_users(old, new)
    if gained:
        yield f"would let a token that matched a removed or moved mapping log in as {listing(gained)}"
    overtaken = overtaken_users(old, new)
    if overtaken:
        yield f"would give a token of {listing(overtaken)} another user if a new mapping matches too; add it last"
