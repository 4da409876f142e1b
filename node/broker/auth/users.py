"""User administration (`Broker.users`). Passwords arrive as hashes."""

from __future__ import annotations

from functools import partial

from msgspec import Struct

from cluster.auth.access_keys import check_key
from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.passwords import check_new_hash
from cluster.model.account_commands import (
    AccountCommand,
    ChangeAdministrator,
    ChangePassword,
    CreateAccessKey,
    CreateAccount,
    DeleteAccessKey,
    DeleteAccount,
)
from cluster.model.field_tables import check_short_text
from node.broker.service import BrokerService, spawned
from plait.wire.errors import NameInvalid, NotFound
from plait.wire.passwords import normalize
from replication.runtime.promise import Promise


class UserInfo(Struct, frozen=True):
    name: str
    administrator: bool


class AccessKeyInfo(Struct, frozen=True):
    key_id: str
    user: str
    created_ms: int


class UserAdmin(BrokerService):
    def create(self, name: str, password_hash: str, administrator: bool) -> Promise[None]:
        """Fails with AlreadyExists, NameInvalid, BadRequest or LimitReached."""
        command = CreateAccount(name, check_new_hash(password_hash), administrator, self._clock.wall_ms())
        return self._spawn("create user", self._create(command))

    @spawned("list users")
    async def names(self) -> list[UserInfo]:
        """List the users, sorted by name."""
        await self._metadata.read_barrier()
        users = sorted(self._catalogue.definitions.users.all(), key=lambda user: user.name)
        return [UserInfo(user.name, ADMINISTRATOR in user.tags) for user in users]

    def set_password(self, name: str, password_hash: str) -> Promise[None]:
        """Change a password, which closes the user's connections. Fails with NotFound or BadRequest."""
        command = ChangePassword(name, check_new_hash(password_hash), self._clock.wall_ms())
        return self._spawn("set password", self._submit(command))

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
        name = check_short_text("user name", command.name, 1)
        normal = await self._tasks.offload("auth", partial(normalize, name))
        if normal != name:  # SCRAM normalizes the name, so this user could never log in
            fix = f"use {normal!r}" if normal else "remove emoji and other characters that it prohibits"
            raise NameInvalid(f"user name {name!a} is not in SASLprep form; {fix}")
        await self._submit(command)

    async def _submit(self, command: AccountCommand) -> None:
        await self._metadata.submit(command)
