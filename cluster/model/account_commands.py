"""Commands to the catalogue (the cluster's replicated metadata) that turn authentication on and manage accounts.

A command that sets a user's password has two hashes in `password_hash`: for SCRAM-SHA-256
and for SCRAM-SHA-512 (see plait/wire/passwords.py).

`@command` takes the number under which a command is logged, and in `since` the feature level that it needs.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from cluster.model.command_table import CATALOGUE, SecretCommand, command


@command(CATALOGUE, 90, since=6)
class EnableAuthentication(SecretCommand, frozen=True):
    """Create the user `admin` and require logins. If they are required already, do nothing unless `reset`."""

    password_hash: str
    decoy_key: bytes
    """The secret for the made-up salts of unknown users, which hide whether a user exists."""
    reset: bool
    log_time_ms: int = 0


@command(CATALOGUE, 91, since=6)
class CreateAccount(SecretCommand, frozen=True):
    name: str
    password_hash: str
    administrator: bool
    log_time_ms: int


@command(CATALOGUE, 92, since=6)
class ChangePassword(SecretCommand, frozen=True):
    name: str
    password_hash: str
    log_time_ms: int


@command(CATALOGUE, 93, since=6)
class DeleteAccount(Struct, frozen=True):
    """Delete a user, unless it is the last administrator."""

    name: str
    log_time_ms: int = 0


@command(CATALOGUE, 88, since=6)
class ChangeAdministrator(Struct, frozen=True):
    """Promote a user, or demote one that is not the last administrator."""

    name: str
    administrator: bool
    log_time_ms: int


@command(CATALOGUE, 89, since=6)
class ChangePermissions(Struct, frozen=True):
    """Replay only: the logs of 0.5.0 and earlier have this for a ChangeRights of the three basic rights."""

    vhost: str
    user: str
    remove: bool
    configure: str
    write: str
    read: str
    log_time_ms: int = 0


@command(CATALOGUE, 210, since=6)
class CreateAccessKey(SecretCommand, frozen=True):
    user: str
    key_id: str
    secret: str
    log_time_ms: int


@command(CATALOGUE, 211, since=6)
class DeleteAccessKey(Struct, frozen=True):
    user: str
    key_id: str
    log_time_ms: int


@command(CATALOGUE, 320, since=7)
class PutAccount(SecretCommand, frozen=True):
    """Create a user or replace its tags and password, unless that demotes the last administrator."""

    name: str
    password_hash: str
    """A SCRAM verifier, a hash from RabbitMQ, or "" for no password."""
    keep_password: bool
    """Whether to keep the existing password and ignore `password_hash`."""
    tags: list[str]
    log_time_ms: int = 0


@command(CATALOGUE, 321, since=7)
class UpgradePassword(SecretCommand, frozen=True):
    """Replace `imported_hash`, if the user still has it.

    The new hash is of the same password, in a form with which more clients can log in.
    """

    name: str
    imported_hash: str
    """A hash from RabbitMQ, or a verifier for only one form of the password: with SASLprep, or without it."""
    password_hash: str
    log_time_ms: int


@command(CATALOGUE, 350, since=7)
class ChangeRights(Struct, frozen=True):
    """Add or remove rules (see cluster/auth/patterns.py). It is a delta, so concurrent changes all take effect."""

    vhost: str
    user: str
    remove: bool
    patterns: dict[str, str]
    """The rules to add or remove, by field name."""
    log_time_ms: int = 0


@command(CATALOGUE, 390, since=8)
class ChangeAcls(Struct, frozen=True):
    """Add or remove Kafka ACLs of a user, or of EVERYONE (`User:*`).

    Adding ACLs for a missing user creates that user, without a password.
    """

    vhost: str
    user: str
    remove: bool
    acls: str
    log_time_ms: int = 0


@command(CATALOGUE, 351, since=7)
class SetDefaultNamespace(Struct, frozen=True):
    name: str
    namespace: str
    log_time_ms: int = 0


@command(CATALOGUE, 352, since=7)
class SetCredential(SecretCommand, frozen=True):
    """Set the verifier of one SCRAM mechanism, creating the user if needed. An empty hash removes it."""

    name: str
    mechanism: str
    password_hash: str
    log_time_ms: int


@command(CATALOGUE, 400, since=8)
class PutAccountKeepingLogins(PutAccount, frozen=True):
    """Like PutAccount, but a new password leaves the user's connections open, as on RabbitMQ."""


@command(CATALOGUE, 401, since=8)
class RotatePassword(SecretCommand, frozen=True):
    """Set a password, and keep the old one valid for a time.

    The old and the new hash must have the same salt, because a SCRAM challenge can tell the client only one.
    """

    name: str
    password_hash: str
    keep_old_ms: int
    log_time_ms: int


@command(CATALOGUE, 402, since=8)
class EndLogins(Struct, frozen=True):
    """Close all of a user's connections."""

    name: str
    log_time_ms: int


@command(CATALOGUE, 403, since=8)
class PutIssuer(Struct, frozen=True):
    """Add or replace an identity provider whose tokens the cluster trusts."""

    fields: dict[str, Any]
    """The fields of an `Issuer`."""
    log_time_ms: int = 0


@command(CATALOGUE, 404, since=8)
class SetIssuerKeys(Struct, frozen=True):
    """Store fetched keys, unless the issuer has changed since the fetch began."""

    name: str
    revision: int
    """The issuer's `revision` when the fetch began."""
    keys: list[dict[str, str]]
    log_time_ms: int = 0


@command(CATALOGUE, 405, since=8)
class DeleteIssuer(Struct, frozen=True):
    name: str
    log_time_ms: int = 0


IssuerCommand = PutIssuer | SetIssuerKeys | DeleteIssuer
AccountCommand = (
    EnableAuthentication
    | CreateAccount
    | ChangePassword
    | DeleteAccount
    | ChangeAdministrator
    | ChangePermissions
    | CreateAccessKey
    | DeleteAccessKey
    | PutAccount
    | UpgradePassword
    | ChangeRights
    | ChangeAcls
    | SetDefaultNamespace
    | SetCredential
    | RotatePassword
    | EndLogins
    | IssuerCommand
)
