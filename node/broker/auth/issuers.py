"""Administration of token issuers, and the fetching of their keys (`Broker.issuers`).

Fetched keys are committed to the catalogue, so every node checks tokens while a provider is down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
import structlog
import trio
from msgspec.structs import replace

from cluster.auth.issuers import Issuer, Key, issuer_from
from cluster.model.account_commands import DeleteIssuer, PutIssuer, SetIssuerKeys
from node.broker.service import BrokerContext, BrokerService, spawned
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from cluster.auth.tokens import Token

FETCH_S = 8
LOGIN_WAIT_S = 3
"""How long a login with an unknown key waits for a fetch."""
REFRESH_MS = 5 * 60_000
"""The interval at which the catalogue's leader fetches, so that withdrawn keys stop working."""
UNKNOWN_KEYS_MAX, UNKNOWN_KEYS_WINDOW_MS = 3, 30_000
"""How many unknown keys of an issuer cause a fetch. With only one, a stale client could delay a key rotation."""
NEEDS_EXTRA = "tokens need PyJWT on every node: pip install 'plait[oidc]'"

_logger = structlog.get_logger("plait.auth")


class _Discovery(msgspec.Struct):
    issuer: str
    jwks_uri: str


class IssuerService(BrokerService):
    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._download = context.download
        self._table = self._catalogue.accounts.issuers
        self._has_library = False
        self._fetches: dict[str, trio.Event] = {}  # those that run, by issuer
        self._unknown_keys: dict[str, set[str]] = {}  # of this window, by issuer
        self._window_ends_ns = self._refresh_at_ns = 0

    @spawned("put issuer")
    async def put(self, fields: dict[str, Any], key_set: bytes) -> None:
        """Add or replace an issuer. Without `key_set`, its keys are fetched."""
        await self._metadata.submit_nowait(PutIssuer(await self.with_keys(fields, key_set), 0)).wait()

    async def with_keys(self, fields: dict[str, Any], key_set: bytes) -> dict[str, Any]:
        issuer = issuer_from(fields | {"fetches_keys": not key_set})
        await self._metadata.read_barrier()
        old = self._table.by_name.get(issuer.name)
        try:
            keys = await (self._parse(key_set) if key_set else self._fetch(issuer))
        except BadRequest as error:
            if key_set or old is None or not (old.fetches_keys and old.issues(issuer.url)):
                raise BadRequest(f"{error.message}; nothing was changed") from None
            _logger.warning("issuer keys not refreshed", issuer=issuer.name, why=error.message)
            keys = old.keys
        return dict(msgspec.to_builtins(replace(issuer, keys=keys)))

    @spawned("list issuers")
    async def all(self) -> list[dict[str, Any]]:
        """List the issuers, with only the ids of their keys."""
        await self._metadata.read_barrier()
        rows = self._table.to_snapshot()
        return [
            row | {"users": dict(row["users"]), "keys": [key.get("kid", "") for key in row["keys"]]}
            for row in rows
        ]

    @spawned("delete issuer")
    async def delete(self, name: str) -> None:
        await self._metadata.submit_nowait(DeleteIssuer(name, 0)).wait()

    async def read(self, text: str) -> Token:
        """Parse a token, and fetch its key if that may be new. Raises AuthenticationFailed."""
        if not self._table.by_name:
            raise AuthenticationFailed("this cluster trusts no issuer; see `plait issuer add`")
        if not await self._load_library():
            raise AuthenticationFailed(NEEDS_EXTRA)
        from cluster.auth.tokens import Token

        token = Token(text, self._table.by_name.values())
        if token.keys or not token.issuer.fetches_keys:
            return token
        if (now_ns := self._clock.monotonic_ns()) >= self._window_ends_ns:
            self._unknown_keys, self._window_ends_ns = {}, now_ns + UNKNOWN_KEYS_WINDOW_MS * NS_PER_MS
        unknown = self._unknown_keys.setdefault(token.issuer.name, set())
        if token.key_id not in unknown and len(unknown) < UNKNOWN_KEYS_MAX and self._start_fetch(token.issuer):
            unknown.add(token.key_id)
        if (fetch := self._fetches.get(token.issuer.name)) is not None:
            with trio.move_on_after(LOGIN_WAIT_S):
                await fetch.wait()
        return Token(text, self._table.by_name.values())

    def refresh_due(self) -> None:
        if self._metadata.replica.ready and (now_ns := self._clock.monotonic_ns()) >= self._refresh_at_ns:
            self._refresh_at_ns = now_ns + REFRESH_MS * NS_PER_MS
            for each in self._table.by_name.values():
                self._start_fetch(each)

    def _start_fetch(self, issuer: Issuer) -> bool:
        if not issuer.fetches_keys or issuer.name in self._fetches:
            return False
        self._fetches[issuer.name] = trio.Event()
        self._spawn("fetch keys", self._refresh(issuer))
        return True

    async def _refresh(self, issuer: Issuer) -> None:
        try:
            if (keys := await self._fetch(issuer)) != issuer.keys:
                await self._metadata.submit_nowait(SetIssuerKeys(issuer.name, issuer.revision, keys, 0)).wait()
                _logger.info("issuer keys changed", issuer=issuer.name, keys=[key.get("kid") for key in keys])
        except PlaitError as error:
            _logger.warning("issuer keys not refreshed", issuer=issuer.name, why=error.message)
        finally:
            self._fetches.pop(issuer.name).set()

    async def _fetch(self, issuer: Issuer) -> list[Key]:
        """Raises BadRequest."""
        if not await self._load_library():
            raise BadRequest(NEEDS_EXTRA)
        url = issuer.url.removesuffix("/") + "/.well-known/openid-configuration"
        try:
            with trio.move_on_after(FETCH_S):
                found = msgspec.json.decode(await self._download(url), type=_Discovery)
                if not issuer.issues(found.issuer):
                    raise BadRequest(f"the provider's tokens name it {found.issuer!r:.300}; use that URL")
                return await self._parse(await self._download(url := found.jwks_uri))
            raise OSError(f"no response came within {FETCH_S} s")
        except (OSError, ValueError, RecursionError, msgspec.MsgspecError) as error:
            raise BadRequest(f"cannot read {url!r:.300}: {error}; check the URL, or give the keys") from None

    async def _parse(self, key_set: bytes) -> list[Key]:
        if not await self._load_library():
            raise BadRequest(NEEDS_EXTRA)
        from cluster.auth.tokens import signing_keys

        return await self._tasks.offload("auth", lambda: signing_keys(key_set))

    async def _load_library(self) -> bool:
        self._has_library = self._has_library or await self._tasks.offload("auth", _import_library)
        return self._has_library


def _import_library() -> bool:
    try:
        import cluster.auth.tokens  # noqa: F401
    except ImportError:
        return False
    return True
