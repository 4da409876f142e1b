"""Reads the claims of a login token (a JWT)."""

from __future__ import annotations

from collections.abc import Mapping

Claims = Mapping[str, object]

SCOPES = ("scope", "scp")
"""Claims whose values are separated by spaces."""
SINGLE_VALUED = ("sub", "azp", "client_id", "appid", "oid", "email", "preferred_username", "username", "upn")
"""Claims that providers define as one string."""
SHOWN_CHARACTERS_MAX = 256


def can_expand(name: str) -> bool:
    """Return whether a claim's name is a nested path or one of SCOPES.

    Such a claim is followed, or split into words, only if the token's issuer has the option `expand_claim`.
    """
    return "." in name or name in SCOPES


def nested_claim(claims: Claims, path: str) -> object:
    """Follow a path such as `realm_access.roles`, or return None.

    A name may itself contain dots: `kubernetes.io.namespace` finds `claims["kubernetes.io"]["namespace"]`. At
    each level, this follows the longest name with which the path begins.
    """
    while path not in claims:
        prefixes = [name for name in claims if path.startswith(f"{name}.")]
        if not prefixes:
            return None
        name = max(prefixes, key=len)
        inner = claims[name]
        if not isinstance(inner, dict):
            return None
        claims = inner
        path = path.removeprefix(f"{name}.")
    return claims[path]


def texts_in(claim: object) -> set[str]:
    """Return the values of a claim that is a string or a list."""
    values = claim if isinstance(claim, list) else [claim]
    return {value for value in values if isinstance(value, str)}


def shown_claim(claims: Claims, name: str) -> str:
    """Return a claim in a form that is safe to log, or "" if it is no string."""
    value = claims.get(name)
    return value[:SHOWN_CHARACTERS_MAX].encode(errors="replace").decode() if isinstance(value, str) else ""


def is_security_event(header: Claims, claims: Claims) -> bool:
    """Recognize a logout token or another token of RFC 8417. Providers sign them like the tokens for logins."""
    if shown_claim(header, "typ").lower().removeprefix("application/") in ("logout+jwt", "secevent+jwt"):
        return True
    events = claims.get("events")
    return isinstance(events, dict) and any(":" in name for name in events)  # an event's name is a URI
