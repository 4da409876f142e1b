"""Administration of token issuers, and the fetching of their keys (`Broker.issuers`).

Fetched keys are committed to the cluster's metadata, so every node checks tokens while a provider is down.

One claim of a token, the issuer's `user_claim`, selects the user: through the issuer's *mappings*, or without any,
as the user's name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import structlog
import trio
from msgspec.structs import asdict, replace

from cluster.auth.claims import can_expand
from cluster.auth.fetch_limit import FetchLimit
from cluster.auth.issuer_changes import check_keeps_mappings, check_no_fallthrough, reach_warnings, successors
from cluster.auth.issuers import Issuer, Key, issuer_from
from cluster.model.account_commands import DeleteIssuer, PutIssuer, SetIssuerKeys
from node.broker.auth.discovery import download_key_set
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from cluster.auth.tokens import Token

LOGIN_WAIT_S = 3
"""How long a login with an unknown key waits for a fetch."""
REFRESH_MS = 5 * 60_000
"""The interval at which the metadata's leader fetches keys, so that withdrawn keys stop working."""
NEEDS_EXTRA = "tokens need PyJWT on every node: pip install 'plait[oidc]'"

_logger = structlog.get_logger("plait.auth")


class IssuerService(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._download = context.download
        self._download_from_kubernetes = context.download_from_kubernetes
        self._table = self._catalogue.accounts.issuers
        self._has_library = False
        self._fetches: dict[str, trio.Event] = {}  # the running fetches by issuer; each event is set at the end
        self._fetch_limits: dict[str, FetchLimit] = {}  # by issuer
        self._refresh_at_ns = 0

    @spawned("put issuer")
    async def put(self, request: dict[str, Any], key_set: bytes) -> None:
        """Add or replace an issuer. Without `key_set`, its keys are fetched.

        Besides the fields of an `Issuer`, a request may confirm two risky changes. `claim_is_user` allows removing
        the last mapping. `force` allows a change of mappings after which an existing token could log in as a
        different user.
        """
        fields = dict(request)
        claim_is_user = fields.pop("claim_is_user", False) is True
        is_forced = fields.pop("force", False) is True
        new = issuer_from(await self.with_keys(fields, key_set))
        await self._metadata.read_barrier()  # the fetch may have taken seconds
        old = self._table.by_name.get(new.name)
        check_keeps_mappings(old, new, claim_is_user)
        if old is not None and not is_forced:
            check_no_fallthrough(old, new)
        # Here and below, `submit_nowait` replaces the `log_time_ms` of 0 with the current time.
        await self._metadata.submit_nowait(PutIssuer(new.to_fields())).wait()

    def _expands_by_default(self, old: Issuer | None, new: Issuer) -> bool:
        """Return the value of `expand_claim` for a request that does not give one.

        With `expand_claim`, the user claim may be a nested path or a list of scopes, so more tokens can match. An
        unchanged claim therefore keeps its setting: repeating a request after an upgrade must admit no new tokens.
        """
        if old is not None and old.user_claim == new.user_claim:
            return old.expand_claim
        return can_expand(new.user_claim)

    async def with_keys(self, fields: dict[str, Any], key_set: bytes) -> dict[str, Any]:
        """Return an issuer's fields with its keys, from `key_set` or else from the provider.

        If the fetch fails, the keys that were fetched earlier from the same provider stay. Raises BadRequest if
        there are none, or if `key_set` is invalid.
        """
        issuer = issuer_from(fields | {"fetches_keys": not key_set})
        if issuer.kubernetes and key_set:
            raise BadRequest("an issuer's keys are either given or fetched from Kubernetes; nothing was changed")
        await self._metadata.read_barrier()
        old = self._table.by_name.get(issuer.name)
        if "expand_claim" not in fields:
            issuer = replace(issuer, expand_claim=self._expands_by_default(old, issuer))
        try:
            keys = await (self._parse(key_set) if key_set else self._fetch(issuer))
        except BadRequest as error:
            failure = BadRequest(f"{error.message}; nothing was changed")
            if key_set or old is None:
                raise failure from None
            has_keys_from_same_url = old.fetches_keys and old.issues(issuer.url)
            if not has_keys_from_same_url:
                raise failure from None
            _logger.warning("issuer keys not refreshed", issuer=issuer.name, why=error.message)
            keys = old.keys
        return replace(issuer, keys=keys).to_fields()

    @spawned("list issuers")
    async def all(self) -> list[dict[str, Any]]:
        """List the issuers, with only the ids of their keys."""
        await self._metadata.read_barrier()
        return [self._describe(issuer) for issuer in self._table.by_name.values()]

    def _describe(self, issuer: Issuer) -> dict[str, Any]:
        return asdict(issuer) | {
            "users": issuer.mappings(),
            "keys": [key.get("kid", "") for key in issuer.keys],
            "successors": successors(issuer, self._table.by_name.values()),
            "warnings": reach_warnings(issuer, self._table.by_name.values()),
        }

    @spawned("delete issuer")
    async def delete(self, name: str) -> None:
        await self._metadata.submit_nowait(DeleteIssuer(name)).wait()

    async def read(self, text: str) -> Token:
        """Parse a token, and fetch its key if that may be new. Raises AuthenticationFailed."""
        if not self._table.by_name:
            raise AuthenticationFailed("this cluster trusts no issuer; see `plait issuer add`")
        if not await self._load_library():
            raise AuthenticationFailed(NEEDS_EXTRA)
        from cluster.auth.tokens import Token

        token = Token(text, self._table.by_name.values())
        if token.signing_key is not None or not token.issuer.fetches_keys:
            return token
        if token.issuer.name not in self._fetches:
            if not self._admit_fetch(token):
                return token
            self._start_fetch(token.issuer)
        with trio.move_on_after(LOGIN_WAIT_S):
            await self._fetches[token.issuer.name].wait()
        return Token(text, self._table.by_name.values())  # parse it again, with any new keys

    def _admit_fetch(self, token: Token) -> bool:
        """Return whether the rate limit lets a token that no known key verifies cause a fetch."""
        for removed in sorted(self._fetch_limits.keys() - self._table.by_name.keys()):
            del self._fetch_limits[removed]
        limit = self._fetch_limits.setdefault(token.issuer.name, FetchLimit())
        now_ms = self._clock.monotonic_ns() // NS_PER_MS
        # `token.keys` are the known keys that the token could have been signed with. If there are any, its
        # signature has failed with them. Otherwise its key is unknown. The two cases have different limits.
        return limit.admit_wrong_signature(now_ms) if token.keys else limit.admit_unknown_key(token.key_id, now_ms)

    def refresh_due(self) -> None:
        """On the metadata's leader, fetch every issuer's keys if REFRESH_MS have passed."""
        is_leader = self._metadata.replica.ready
        if not is_leader:
            return
        now_ns = self._clock.monotonic_ns()
        if now_ns >= self._refresh_at_ns:
            self._refresh_at_ns = now_ns + REFRESH_MS * NS_PER_MS
            for issuer in self._table.by_name.values():
                self._start_fetch(issuer)

    def _start_fetch(self, issuer: Issuer) -> None:
        if issuer.fetches_keys and issuer.name not in self._fetches:
            self._fetches[issuer.name] = trio.Event()
            self._spawn("fetch keys", self._refresh(issuer))

    async def _refresh(self, issuer: Issuer) -> None:
        try:
            keys = await self._fetch(issuer)
            if keys != issuer.keys:
                await self._metadata.submit_nowait(SetIssuerKeys(issuer.name, issuer.revision, keys)).wait()
                _logger.info("issuer keys changed", issuer=issuer.name, keys=[key.get("kid") for key in keys])
        except PlaitError as error:
            _logger.warning("issuer keys not refreshed", issuer=issuer.name, why=error.message)
        finally:
            self._fetches.pop(issuer.name).set()

    async def _fetch(self, issuer: Issuer) -> list[Key]:
        """Download and parse an issuer's signing keys. Raises BadRequest."""
        if not await self._load_library():
            raise BadRequest(NEEDS_EXTRA)
        return await self._parse(await download_key_set(issuer, self._download, self._download_from_kubernetes))

    async def _parse(self, key_set: bytes) -> list[Key]:
        if not await self._load_library():
            raise BadRequest(NEEDS_EXTRA)
        from cluster.auth.tokens import signing_keys

        return await self._tasks.offload("auth", lambda: signing_keys(key_set))

    async def _load_library(self) -> bool:
        """Import PyJWT in a thread, and return whether it is installed."""
        if not self._has_library:
            self._has_library = await self._tasks.offload("auth", _import_library)
        return self._has_library


def _import_library() -> bool:
    try:
        import cluster.auth.tokens  # noqa: F401
    except ImportError:
        return False
    return True
