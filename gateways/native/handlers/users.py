"""Handlers for users, their access keys, and token issuers."""

from __future__ import annotations

from dataclasses import asdict

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.native.requests import users
from plait.wire.passwords import MECHANISM, SHA_512, Salting


@handles(users.CreateUser)
def create_user(session: Session, request: users.CreateUser, _: memoryview) -> None:
    promise = session.broker.users.create(request.name, request.password_hash, request.administrator)
    session.reply_empty(request.correlation, promise)


@handles(users.PutUser)
def put_user(session: Session, request: users.PutUser, _: memoryview) -> None:
    password_hash = None if request.keep_password else request.password_hash
    promise = session.broker.users.put_hashed(request.name, password_hash, request.tags)
    session.reply_empty(request.correlation, promise.map(lambda _: None))


@handles(users.ListUsers)
def list_users(session: Session, request: users.ListUsers, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.users.names())


@handles(users.SetPassword)
def set_password(session: Session, request: users.SetPassword, _: memoryview) -> None:
    promise = session.broker.users.set_password(request.name, request.password_hash)
    session.reply_empty(request.correlation, promise)


@handles(users.SetAdministrator)
def set_administrator(session: Session, request: users.SetAdministrator, _: memoryview) -> None:
    promise = session.broker.users.set_administrator(request.name, request.administrator)
    session.reply_empty(request.correlation, promise)


@handles(users.DeleteUser)
def delete_user(session: Session, request: users.DeleteUser, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.users.delete(request.name))


@handles(users.CreateAccessKey)
def create_access_key(session: Session, request: users.CreateAccessKey, _: memoryview) -> None:
    promise = session.broker.users.create_key(request.user, request.key_id, request.secret)
    session.reply_empty(request.correlation, promise)


@handles(users.ListAccessKeys)
def list_access_keys(session: Session, request: users.ListAccessKeys, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.users.keys(request.user))


@handles(users.DeleteAccessKey)
def delete_access_key(session: Session, request: users.DeleteAccessKey, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.users.delete_key(request.user, request.key_id))


@handles(users.PasswordSalt)
def password_salt(session: Session, request: users.PasswordSalt, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.users.saltings(request.name).map(_describe_saltings))


def _describe_saltings(saltings: dict[str, Salting]) -> dict[str, object]:
    """Put the salt and iterations of SCRAM-SHA-256 (MECHANISM) at the top level, and nest those of SHA-512."""
    return asdict(saltings[MECHANISM]) | {"sha512": asdict(saltings[SHA_512])}


@handles(users.RotatePassword)
def rotate_password(session: Session, request: users.RotatePassword, _: memoryview) -> None:
    promise = session.broker.users.rotate_password(request.name, request.password_hash, request.keep_old_ms)
    session.reply_empty(request.correlation, promise)


@handles(users.DisconnectUser)
def disconnect_user(session: Session, request: users.DisconnectUser, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.users.disconnect(request.name))


@handles(users.PutIssuer)
def put_issuer(session: Session, request: users.PutIssuer, payload: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.issuers.put(request.fields, bytes(payload)))


@handles(users.ListIssuers)
def list_issuers(session: Session, request: users.ListIssuers, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.issuers.all())


@handles(users.DeleteIssuer)
def delete_issuer(session: Session, request: users.DeleteIssuer, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.issuers.delete(request.name))
