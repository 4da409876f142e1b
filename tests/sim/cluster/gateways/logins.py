"""Open logins, while passwords rotate, users are disconnected, issuers change and tokens expire."""

from __future__ import annotations

import json
from contextlib import suppress

import jwt
import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from cluster.model.account_commands import EnableAuthentication
from plait.wire.errors import AuthenticationFailed, PlaitError
from plait.wire.passwords import MECHANISM, SHA_512, hash_password, join_pair
from tests.sim.cluster.gateways.workload import Workload, surely, until

KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
KEY_SET = json.dumps({"keys": [jwt.algorithms.OKPAlgorithm.to_jwk(KEY.public_key(), True)]}).encode()
OLD, NEW = (hash_password(each, bytes(16), 1_000) for each in ("old", "new"))
OLD_512, NEW_512 = (hash_password(each, bytes(16), 1_000, SHA_512) for each in ("old", "new"))
YEAR_MS = 365 * 86_400_000
KEEPING = ("credential", "account", "rotation", "issuer")
ENDING = ("disconnection", "recreation", "short rotation", "removed issuer", "remapped issuer", "expiry")
USERS = [f"{change}/{number}" for change in KEEPING + ENDING for number in range(2)]


class Logins(Workload):
    """Each user gets the change in its name once, from any node, while all nodes hold logins of it."""

    def __init__(self, world) -> None:
        super().__init__(world)
        self._unchanged, self._changed = self.random.sample(USERS, len(USERS)), set()
        self._open, self._lives = {}, world.lives
        self._logins = 0

    @property
    def acknowledged(self) -> int:
        return self._logins

    async def prepare(self, broker) -> None:
        await broker.auth.enable(EnableAuthentication(OLD, bytes(32), False, 0))
        for user in USERS:
            await broker.users.set_credential(user, MECHANISM, OLD).wait()
            if user.startswith("rotation"):
                await broker.users.set_credential(user, SHA_512, OLD_512).wait()
            if _uses_token(user):
                await broker.issuers.put({"name": user, "url": "url", "audience": user}, KEY_SET).wait()
        self.is_prepared = True

    async def run(self, client) -> None:
        await until(lambda: self.is_prepared)
        for user in USERS:
            with suppress(PlaitError):
                await self._log_in(client, user)
        while self._unchanged:
            await trio.sleep(client.random.uniform(0, 2))
            with suppress(PlaitError, IndexError):
                await _change(client.broker, user := self._unchanged.pop())
                self._changed.add(user)

    async def _log_in(self, client, user: str) -> None:
        def revoked(reason: str) -> None:
            self._open.pop((client, user), None)
            if user.startswith(KEEPING):
                self.broken(f"the login of {user} ended: {reason}")

        auth, secret, ends_ms = client.broker.auth, "old", 0
        if _uses_token(user):
            ends_ms = auth.clock.wall_ms() + (5_000 if user.startswith("expiry") else YEAR_MS)
            claims = {"iss": "url", "aud": user, "client_id": user, "sub": user, "pod": {"name": user}}
            secret = jwt.encode(claims | {"exp": ends_ms // 1_000}, KEY, "EdDSA")
        try:
            await auth.new_login(client.name, revoked).check_password(user, secret)
        except AuthenticationFailed as error:
            if user.startswith(("rotation", "issuer")):
                self.broken(f"{user} is locked out: {error.message}")
            return
        self._logins += 1
        if user in self._unchanged:
            self._open[client, user] = ends_ms if user.startswith("expiry") else 0

    async def finish(self, client) -> None:
        await trio.sleep(10)
        await surely(client, lambda: client.broker.users.names().wait())
        for user in sorted(self._changed):
            valid = client.broker.auth.accounts.valid_hashes(user, 0, SHA_512)
            if user.startswith("rotation") and valid != [NEW_512, OLD_512]:
                self.broken(f"{user} has {len(valid)} of 2 passwords for {SHA_512}")
        for (holder, user), ends_ms in list(self._open.items()):
            if ends_ms > holder.broker.auth.clock.wall_ms() - 3_000:  # all clocks went back
                continue
            if holder.life in self._lives() and user in self._changed and user.startswith(ENDING):
                await surely(client, lambda holder=holder: holder.broker.users.names().wait())
                if (holder, user) in self._open:
                    self.broken(f"{holder.name} is still logged in as {user}")


def _uses_token(user: str) -> bool:
    return "issuer" in user or "expiry" in user


async def _change(broker, user: str) -> None:
    users = broker.users
    match user.partition("/")[0]:
        case "credential":
            await users.set_credential(user, MECHANISM, NEW).wait()
        case "account":
            await users.put(user, None, "", [], keeps_logins=True).wait()
        case "rotation":
            await users.rotate_password(user, join_pair(NEW, NEW_512), YEAR_MS).wait()
        case "short rotation":
            await users.rotate_password(user, NEW, 1_000).wait()
        case "disconnection":
            await users.disconnect(user).wait()
        case "recreation":
            await users.delete(user).wait()
            await users.set_credential(user, MECHANISM, OLD).wait()
        case "issuer":
            claims = {"audience_claim": "client_id", "user_claim": "pod.name", "expand_claim": True}
            await broker.issuers.put({"name": user, "url": "url/", "audience": user, **claims}, KEY_SET).wait()
        case "remapped issuer":
            fields = {"name": user, "url": "url", "audience": user, "users": [("other", user)]}
            await broker.issuers.put(fields, KEY_SET).wait()
        case "removed issuer":
            await broker.issuers.delete(user).wait()
