"""User administration (`Broker.users`).

A password is stored as a *pair* of SCRAM hashes, for SHA-256 and SHA-512. A `Salting` is the salt and the
iteration count of one. The caller has checked that the client may make the change.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec import Struct

from cluster.auth.access_keys import check_key
from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.passwords import (
    check_hash,
    check_new_hash,
    completed_hash,
    derived_salt,
    is_imported,
    is_scram,
    parse_hash,
)
from cluster.model.account_commands import (
    AccountCommand,
    ChangeAdministrator,
    ChangePassword,
    CreateAccessKey,
    CreateAccount,
    DeleteAccessKey,
    DeleteAccount,
    EndLogins,
    PutAccount,
    PutAccountKeepingLogins,
    RotatePassword,
    SetCredential,
)
from cluster.model.field_tables import check_short_text
from node.broker.service import BrokerService, spawned
from plait.wire.errors import NameInvalid, NotFound
from plait.wire.passwords import (
    MECHANISM,
    SHA_512,
    Salting,
    hash_pair,
    hash_spellings,
    join_pair,
    normalize,
    spellings,
)
from replication.runtime.promise import Promise


class UserInfo(Struct, frozen=True):
    name: str
    administrator: bool
    tags: list[str]
    login: str
    """How the password is stored: "scram", "imported" (RabbitMQ's hash, which SCRAM cannot use) or "none"."""


class AccessKeyInfo(Struct, frozen=True):
    key_id: str
    user: str
    created_ms: int


class UserAdmin(BrokerService):
    def create(self, name: str, password_hash: str, administrator: bool) -> Promise[None]:
        """Fails with AlreadyExists, NameInvalid, BadRequest or LimitReached."""
        if password_hash:
            password_hash = check_new_hash(password_hash)
        command = CreateAccount(name, password_hash, administrator, self._clock.wall_ms())
        return self._spawn("create user", self._create(command))

    @spawned("put user")
    async def put(
        self,
        name: str,
        password: str | None,
        password_hash: str | None,
        tags: Sequence[str],
        keeps_logins: bool = False,
    ) -> bool:
        """Create or update a user, and return whether it is new.

        If `password` and `password_hash` are both None, the user keeps its password. An empty string disables
        password login. With `keeps_logins`, a new password leaves the user's connections open. Fails with
        NameInvalid, BadRequest, LimitReached, or InUse for the last administrator.
        """
        await self._metadata.read_barrier()
        is_new = not self._catalogue.accounts.exists(name)
        if is_new:
            await self._check_name(name)
        # From here on, `password_hash` is what to store: None keeps the password, and "" disables it.
        if password is not None:
            password_hash = await self.hash_for(name, password) if password else ""
        elif password_hash:
            if is_imported(password_hash):
                check_hash(password_hash)
            else:
                check_new_hash(password_hash)
        keeps_password = password_hash is None
        command_type = PutAccountKeepingLogins if keeps_logins else PutAccount
        await self._submit(
            command_type(name, password_hash or "", keeps_password, list(tags), self._clock.wall_ms())
        )
        return is_new

    @spawned("list users")
    async def names(self) -> list[UserInfo]:
        """List the users, sorted by name."""
        await self._metadata.read_barrier()
        users = sorted(self._catalogue.definitions.users.all(), key=lambda user: user.name)
        return [
            UserInfo(user.name, ADMINISTRATOR in user.tags, list(user.tags), _login_kind(user.password))
            for user in users
        ]

    def set_password(self, name: str, password_hash: str) -> Promise[None]:
        """Change a password, which closes the user's connections. Fails with NotFound or BadRequest."""
        command = ChangePassword(name, self._checked_new_pair(name, password_hash), self._clock.wall_ms())
        return self._spawn("set password", self._submit(command))

    @spawned("password salt")
    async def saltings(self, name: str) -> dict[str, Salting]:
        await self._metadata.read_barrier()
        return self._catalogue.accounts.saltings(name)

    @spawned("rotate password")
    async def rotate_password(self, name: str, password_hash: str, keep_old_ms: int) -> None:
        """Set a new password, and accept the old one for `keep_old_ms` more.

        The hash must use the user's current salts, which `saltings` returns. Fails with NotFound, BadRequest or
        InUse.
        """
        await self._submit(RotatePassword(name, password_hash, keep_old_ms, self._clock.wall_ms()))

    @spawned("disconnect user")
    async def disconnect(self, name: str) -> None:
        await self._submit(EndLogins(name, self._clock.wall_ms()))

    @spawned("set credential")
    async def set_credential(self, name: str, mechanism: str, password_hash: str) -> None:
        """Set or remove the verifier of one SCRAM mechanism. Setting it creates a missing user."""
        await self._check_name(name)
        await self._submit(SetCredential(name, mechanism, password_hash, self._clock.wall_ms()))

    @spawned("list credentials")
    async def credentials(self) -> dict[str, dict[str, int]]:
        """Return the iterations of each SCRAM verifier, by user and mechanism."""
        await self._metadata.read_barrier()
        iterations = {}
        for user in self._catalogue.definitions.users.all():
            hashes = {MECHANISM: user.password, SHA_512: user.password_sha512}
            iterations[user.name] = {
                mechanism: parse_hash(stored, mechanism).iterations
                for mechanism, stored in hashes.items()
                if is_scram(stored)
            }

        return iterations

    def set_administrator(self, name: str, administrator: bool) -> Promise[None]:
        """Promote or demote a user. Fails with NotFound, or InUse for the last administrator."""
        command = ChangeAdministrator(name, administrator, self._clock.wall_ms())
        return self._spawn("set administrator", self._submit(command))

    def delete(self, name: str) -> Promise[None]:
        """Delete a user and close its connections. Fails with NotFound, or InUse for the last administrator."""
        return self._spawn("delete user", self._submit(DeleteAccount(name, self._clock.wall_ms())))

    def create_key(self, user: str, key_id: str, secret: str) -> Promise[None]:
        """Store an access key. Fails with NotFound, BadRequest, AlreadyExists or LimitReached."""
        check_key(key_id, secret)
        command = CreateAccessKey(user, key_id, secret, self._clock.wall_ms())
        return self._spawn("create access key", self._submit(command))

    @spawned("list access keys")
    async def keys(self, user: str) -> list[AccessKeyInfo]:
        """List a user's access keys in creation order. Fails with NotFound."""
        await self._metadata.read_barrier()
        users = self._catalogue.definitions.users
        if users.get(user) is None:
            raise NotFound(f"there is no user {user!r:.300}; see `plait user list`")
        return [AccessKeyInfo(key.key_id, user, key.created_ms) for key in users.keys.of(user)]

    def delete_key(self, user: str, key_id: str) -> Promise[None]:
        """Fails with NotFound."""
        command = DeleteAccessKey(user, key_id, self._clock.wall_ms())
        return self._spawn("delete access key", self._submit(command))

    async def _create(self, command: CreateAccount) -> None:
        await self._check_name(command.name)
        await self._submit(command)

    async def hash_for(self, name: str, password: str) -> str:
        """Hash a user's password, and return the pair.

        If the password is unchanged, it keeps its salts. A changed hash would close the user's connections.
        """
        accounts = self._catalogue.accounts
        stored_hash = accounts.password_hash(name)
        current_saltings = accounts.saltings(name) if is_scram(stored_hash) else None
        # New salts are derived from a secret of the cluster (`decoy_key`), the name and the time.
        salt_seed = f"{name} {self._clock.wall_ms()} {self._clock.monotonic_ns()}"
        new_sha256 = Salting(derived_salt(accounts.decoy_key, salt_seed))
        new_sha512 = Salting(derived_salt(accounts.decoy_key, f"{salt_seed} {SHA_512}"))

        def work() -> str:
            # A different password gets new salts. `completed_hash` serves only as a password check here: it
            # returns "" if the password does not match the stored hash.
            if current_saltings is None or not completed_hash(password, stored_hash, new_sha256.salt):
                return hash_pair(password, new_sha256, new_sha512)
            # The password is unchanged. Keep its SHA-256 hash, and compute the other with its current salt.
            # The `spellings` are the password's Unicode forms.
            kept = current_saltings[SHA_512]
            return join_pair(stored_hash, hash_spellings(spellings(password), kept.salt, kept.iterations, SHA_512))

        return await self._tasks.offload("auth", work)

    def _checked_new_pair(self, name: str, pair: str) -> str:
        accounts = self._catalogue.accounts
        return check_new_hash(pair, accounts.saltings(name) if accounts.exists(name) else None)

    async def _check_name(self, name: str) -> None:
        if name == "*" and self._catalogue.accounts.exists(name):  # created before that name was reserved
            return
        await self._tasks.offload("auth", partial(check_new_name, name))

    async def _submit(self, command: AccountCommand) -> None:
        await self._metadata.submit(command)


def check_new_name(name: str) -> None:
    """Raises NameInvalid."""
    check_short_text("user name", name, min_bytes=1)
    if name == "*":
        raise NameInvalid("user name '*' means every user in Kafka's ACLs; choose another name")
    normal = normalize(name)
    if normal != name:  # SCRAM normalizes the name, so this user could never log in
        fix = f"use {normal!r}" if normal else "remove emoji and other characters that it prohibits"
        raise NameInvalid(f"user name {name!a} is not in SASLprep form; {fix}")


def _login_kind(password_hash: str) -> str:
    if is_scram(password_hash):
        return "scram"
    return "imported" if password_hash else "none"
