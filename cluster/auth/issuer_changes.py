"""Finds the access that a change of an issuer would grant by surprise.

An issuer's *mappings* (`Issuer.users`) are an ordered list of (claim value, user), and a token logs in as the user
of the first that matches. Without mappings, the claim is the user's name. `Issuer.mappings()` returns them as a
dict, which has only the first mapping of each value.

Invariant: if a change only removes or reorders mappings, passes `check_keeps_mappings` and has no
`fallthrough_users`, then every token selects the same user as before, or nobody.

A node runs these checks before it submits a command. Logged commands replay without them.
"""

from __future__ import annotations

from collections.abc import Iterable

from cluster.auth.claims import SINGLE_VALUED
from cluster.auth.issuers import Issuer
from plait.common.plural import listing
from plait.wire.errors import BadRequest


def check_keeps_mappings(old: Issuer | None, new: Issuer, claim_is_user: bool) -> None:
    """Raise BadRequest if the last mapping goes, unless the request says that the claim is the user's name."""
    if claim_is_user and new.users:
        raise BadRequest(f"issuer {new.name!r} has both mappings and claim_is_user; nothing was changed: keep one")
    if old is not None and old.users and not new.users and not claim_is_user:
        raise BadRequest(
            f"without mappings, a token of issuer {new.name!r} would log in as any user that its {new.user_claim} "
            "names; nothing was changed: remove the issuer to let nobody in, or confirm this with claim_is_user "
            "(`plait issuer add --claim-is-user`)"
        )


def fallthrough_users(old: Issuer, new: Issuer) -> list[str]:
    """Return the users that a token may newly select only because mappings were removed or reordered.

    For example, with the mappings [interns -> guest, staff -> admin], a token in both groups logs in as guest.
    Once the first mapping is removed, that token falls through to admin.
    """
    old_mappings = old.mappings()
    old_ranks = {value: rank for rank, value in enumerate(old_mappings)}
    old_rules = set(old.users)
    # The loop visits the new mappings in order. `unmatched` has the old mappings that it has not visited yet:
    # those that were removed, and those that now come later.
    unmatched = dict(old_mappings)
    reached = set()
    for value, user in new.mappings().items():
        unmatched.pop(value, None)
        if (value, user) not in old_rules:  # a new mapping is intended
            continue
        if old_mappings[value] != user:  # an earlier mapping of the same value used to hide this one
            reached.add(user)
        elif new.user_claim not in SINGLE_VALUED and user not in reached:
            # The claim may be a list, so a token can have both `value` ("staff" in the example) and a `rival`
            # value that selects another user ("interns"). A rival in `unmatched` no longer comes before `value`.
            # If it used to, the token changes its user. `unmatched` is in the old order, so test its first rival.
            rival = next((other for other, selected in unmatched.items() if selected != user), None)
            if rival is not None and old_ranks[rival] < old_ranks[value]:
                reached.add(user)
    return sorted(reached)


def overtaken_users(old: Issuer, new: Issuer) -> list[str]:
    """Return the users whose tokens may now select another user, because a new mapping comes before theirs."""
    if new.user_claim in SINGLE_VALUED:
        return []
    old_mappings = old.mappings()
    newly_mapped: set[str] = set()
    overtaken = set()
    for value, user in new.mappings().items():
        if value not in old_mappings:
            newly_mapped.add(user)
        elif any(other != user for other in newly_mapped):
            overtaken.add(user)
    return sorted(overtaken)


def check_no_fallthrough(old: Issuer, new: Issuer) -> None:
    """Raise BadRequest if the change has any `fallthrough_users`."""
    if users := fallthrough_users(old, new):
        raise BadRequest(
            f"a token whose {new.user_claim} matched a removed or moved mapping of issuer {new.name!r} could now "
            f"match another, and log in as {_listed(users)}; nothing was changed: confirm this with --force"
        )


def successors(issuer: Issuer, issuers: Iterable[Issuer]) -> list[str]:
    """Name the issuers that could take over tokens of `issuer` if it were removed.

    A token with several audiences belongs to the first issuer that matches, so these are the later issuers with
    the same URL.
    """
    same_provider = [other.name for other in issuers if other.issues(issuer.url)]
    return same_provider[same_provider.index(issuer.name) + 1 :]


def reach_warnings(issuer: Issuer, issuers: Iterable[Issuer]) -> list[str]:
    """Name the other issuers' users that an issuer without mappings can select."""
    if issuer.users:
        return []
    reached = []
    for other in issuers:
        if other.name == issuer.name:
            continue
        if other.users:
            reached.append(f"a user of issuer {other.name!r} ({_listed(other.mappings().values())})")
        # Two issuers with the same provider and claim mean the same person by a name, so that needs no warning.
        elif not (other.issues(issuer.url) and other.user_claim == issuer.user_claim):
            reached.append(f"any user of issuer {other.name!r}")
    return [
        f"issuer {issuer.name!r} has no mappings, so a token's {issuer.user_claim} can select {whom}; "
        "map the values that may log in"
        for whom in reached
    ]


def _listed(users: Iterable[str]) -> str:
    return listing(sorted(set(users)))
