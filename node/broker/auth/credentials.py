"""The password or token with which a connection logged in, kept so that it can be checked again later."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from cluster.auth.accounts import Accounts
from cluster.auth.claims import can_expand, shown_claim
from cluster.auth.issuers import Issuer
from cluster.auth.passwords import is_same_password
from cluster.auth.principal import Principal
from plait.wire.passwords import MECHANISM

if TYPE_CHECKING:
    from cluster.auth.tokens import Token


class UsedPassword(NamedTuple):
    hashes: tuple[str, ...]
    """The hashes of the password that was used. There can be two, if the login has upgraded the stored one."""
    mechanism: str = MECHANISM


class UsedToken(NamedTuple):
    token: Token
    expires_ms: int


def selects_user(credential: UsedPassword | UsedToken | None, user: str, accounts: Accounts, now_ms: int) -> bool:
    """Return whether a credential would log in as `user` under `accounts`. None stands for a certificate."""
    match credential:
        case UsedToken(token):
            issuer = accounts.issuers.by_name.get(token.issuer.name, token.issuer)
            return token.user_under(accounts.issuers.by_name.values()) == user and not why_unmapped(
                issuer, user, accounts
            )
        case UsedPassword(hashes, mechanism):
            valid = accounts.valid_hashes(user, now_ms, mechanism)
            return any(is_same_password(used, stored, mechanism) for used in hashes for stored in valid)
    return True  # a certificate needs only its user


def why_unmapped(issuer: Issuer, user: str, accounts: Accounts) -> str:
    """Return why an issuer's token may not log in as the user that it selects, or "".

    The provider's users may be able to choose their own names, so only a mapping can select an administrator.
    """
    if issuer.users or not accounts.is_administrator(user):
        return ""
    return f"user {user!r} is an administrator, which a token of issuer {issuer.name!r} can select only by --map"


def with_holder(principal: Principal, token: Token) -> Principal:
    """Add the identity of a token's holder to a principal, for the audit log."""
    return replace(
        principal,
        subject=shown_claim(token.claims, "sub"),
        issuer=token.issuer.name,
        subject_name=shown_claim(token.claims, "preferred_username") or shown_claim(token.claims, "email"),
    )


def why_no_user(token: Token) -> str:
    """Return the error message for a valid token that maps to no user."""
    issuer = token.issuer
    claim = issuer.claim_in(token.claims)
    why = f"the token's {issuer.user_claim} is {claim!r:.300}, which selects no existing user"
    if can_expand(issuer.user_claim) and not issuer.expand_claim:
        return f"{why}; nested claims and scopes with spaces need the issuer's expand_claim"
    return why
