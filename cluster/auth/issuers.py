"""The identity providers whose tokens the cluster trusts, with their public keys."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from cluster.model.account_commands import DeleteIssuer, IssuerCommand, PutIssuer
from plait.wire.errors import AlreadyExists, BadRequest, LimitReached, NotFound

ISSUERS_MAX = 32
Text = Annotated[str, Meta(min_length=1, max_length=1_000)]
Key = dict[str, str]
"""The public fields of a JSON Web Key."""


class Issuer(Struct, frozen=True, forbid_unknown_fields=True):
    name: Annotated[str, Meta(min_length=1, max_length=100)]
    url: Text
    """A token's `iss`."""
    audience: Text
    user_claim: Text = "sub"
    users: list[tuple[Text, Text]] = field(default_factory=list)
    """(value of the claim, user). The first that matches counts. Without any, the value is the user's name."""
    close_on_expiry: bool = True
    fetches_keys: bool = True
    keys: list[Key] = field(default_factory=list)
    revision: int = 0
    """The catalogue version of the last change."""

    def issues(self, url: object) -> bool:
        return isinstance(url, str) and url.removesuffix("/") == self.url.removesuffix("/")

    def user_of(self, claim: object) -> str:
        """Return the user that a claim selects, or ""."""
        if not self.users:
            return claim if isinstance(claim, str) else ""
        values = {each for each in (claim if isinstance(claim, list) else [claim]) if isinstance(each, str)}
        return next((user for value, user in self.users if value in values), "")


def issuer_from(fields: dict[str, Any]) -> Issuer:
    try:
        return msgspec.convert(fields, Issuer)
    except msgspec.ValidationError as error:
        raise BadRequest(f"the issuer is invalid: {error}; nothing was changed") from None


class Issuers:
    """Only the catalogue modifies this."""

    def __init__(self) -> None:
        self.by_name: dict[str, Issuer] = {}

    def apply(self, command: IssuerCommand, version: int) -> bool:
        """Return whether the state changed."""
        if isinstance(command, PutIssuer):
            return self._put(issuer_from(command.fields), version)
        if (old := self.by_name.get(command.name)) is None:
            raise NotFound(f"there is no issuer {command.name!r:.100}; see `plait issuer list`")
        if isinstance(command, DeleteIssuer):
            del self.by_name[command.name]
            return True
        return old.revision == command.revision and self._put(replace(old, keys=command.keys), version)

    def _put(self, new: Issuer, version: int) -> bool:
        old = self.by_name.get(new.name)
        if old is None and len(self.by_name) >= ISSUERS_MAX:
            raise LimitReached(f"a cluster has at most {ISSUERS_MAX} issuers; remove one first", reason="issuers")
        for each in self.by_name.values():
            if each is not old and each.issues(new.url) and each.audience == new.audience:
                raise AlreadyExists(f"issuer {each.name!r} has this URL and audience; change or remove that one")
        if old is not None and old == replace(new, revision=old.revision):
            return False
        self.by_name[new.name] = replace(new, revision=version)
        return True

    def to_snapshot(self) -> list[dict[str, Any]]:
        return [msgspec.to_builtins(each) for each in self.by_name.values()]

    def restore(self, rows: list[dict[str, Any]]) -> None:
        self.by_name = {each.name: each for each in map(issuer_from, rows)}
