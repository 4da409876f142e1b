"""The identity providers whose tokens the cluster trusts, with their public keys.

A token belongs to an issuer only if it has the issuer's URL and audience. If the issuer has mappings (`users`),
its tokens can log in as the mapped users and as nobody else.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from cluster.auth.claims import SCOPES, Claims, nested_claim, texts_in
from cluster.model.account_commands import DeleteIssuer, IssuerCommand, PutIssuer
from cluster.model.features import LEVEL_9
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, NotFound

ISSUERS_MAX = 32
Text = Annotated[str, Meta(min_length=1, max_length=1_000)]
Key = dict[str, str]
"""The public fields of a JSON Web Key."""
LATER_FIELDS = {"audience_claim": LEVEL_9, "expand_claim": LEVEL_9, "kubernetes": LEVEL_9}
"""The feature levels of the fields that are newer than issuers. Such a field is stored only when it is in use."""


class Issuer(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(min_length=1, max_length=100)]
    url: Text
    """A token's `iss`."""
    audience: Text
    user_claim: Text = "sub"
    users: list[tuple[Text, Text]] = field(default_factory=list)
    """The mappings, as (value of `user_claim`, user). The first that matches counts. Without any mappings, the
    value itself is the user's name.
    """
    close_on_expiry: bool = True
    fetches_keys: bool = True
    keys: list[Key] = field(default_factory=list)
    revision: int = 0
    """The catalogue version of the last change."""
    audience_claim: Literal["aud", "client_id"] = "aud"
    """The claim that must have `audience`. Amazon Cognito's access tokens have no `aud`."""
    expand_claim: bool = False
    """Whether `user_claim` may be a path such as "realm.roles", and a scope claim is split into its words."""
    kubernetes: bool = False
    """Whether the keys come from the API server of the Kubernetes cluster in which the nodes run."""

    def issues(self, url: object) -> bool:
        """Return whether a token's `iss` names this issuer."""
        return isinstance(url, str) and url.removesuffix("/") == self.url.removesuffix("/")

    def is_audience_of(self, claims: Claims) -> bool:
        return self.audience in texts_in(claims.get(self.audience_claim))

    def claim_in(self, claims: Claims) -> object:
        return nested_claim(claims, self.user_claim) if self.expand_claim else claims.get(self.user_claim)

    def user_of(self, claim: object) -> str:
        """Return the user that a claim selects, or ""."""
        if not self.users:
            return claim if isinstance(claim, str) else ""
        values = texts_in(claim)
        # A scope claim is one string of several words, such as "read write". Each word can be mapped to a user.
        if self.expand_claim and self.user_claim in SCOPES and isinstance(claim, str):
            values.update(claim.split(" "))
        return next((user for value, user in self.users if value in values), "")

    def mappings(self) -> dict[str, str]:
        """Return the user of each value, in order. Only the first mapping of a value counts."""
        users: dict[str, str] = {}
        for value, user in self.users:
            users.setdefault(value, user)
        return users

    def to_fields(self) -> dict[str, Any]:
        """Return the form for commands, snapshots and backups."""
        fields: dict[str, Any] = msgspec.to_builtins(self)
        defaults = Issuer(self.name, self.url, self.audience)
        for name in LATER_FIELDS:
            if fields[name] == getattr(defaults, name):
                del fields[name]
        return fields


def issuer_from(fields: dict[str, Any]) -> Issuer:
    try:
        return msgspec.convert(fields, Issuer)
    except msgspec.ValidationError as error:
        raise BadRequest(f"the issuer is invalid: {error}; nothing was changed") from None


class Issuers:
    """The table of issuers. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self.by_name: dict[str, Issuer] = {}

    def apply(self, command: IssuerCommand, version: int) -> bool:
        """Return whether the state changed."""
        if isinstance(command, PutIssuer):
            return self._put(issuer_from(command.fields), version)
        old = self.by_name.get(command.name)
        if old is None:
            raise NotFound(f"there is no issuer {command.name!r:.100}; see `plait issuer list`")
        if isinstance(command, DeleteIssuer):
            del self.by_name[command.name]
            return True
        # The command is SetIssuerKeys.
        if old.revision != command.revision:  # the issuer has changed since these keys were fetched
            return False
        return self._put(replace(old, keys=command.keys), version)

    def _put(self, new: Issuer, version: int) -> bool:
        old = self.by_name.get(new.name)
        if old is None and len(self.by_name) >= ISSUERS_MAX:
            raise LimitReached(f"a cluster has at most {ISSUERS_MAX} issuers; remove one first", reason="issuers")
        for other in self.by_name.values():
            is_same_audience = other.audience == new.audience and other.audience_claim == new.audience_claim
            if other is not old and other.issues(new.url) and is_same_audience:
                raise AlreadyExists(f"issuer {other.name!r} has this URL and audience; change or remove that one")
        if old is not None and old == replace(new, revision=old.revision):  # equal apart from the revision
            return False
        self.by_name[new.name] = replace(new, revision=version)
        return True

    def to_snapshot(self) -> list[dict[str, Any]]:
        return [issuer.to_fields() for issuer in self.by_name.values()]

    def restore(self, rows: list[dict[str, Any]]) -> None:
        self.by_name = {issuer.name: issuer for issuer in map(issuer_from, rows)}
