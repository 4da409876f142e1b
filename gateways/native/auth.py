"""The login of the native protocol, and the requests that manage users.

    HELLO with client-first      ──>
                                 <──  OK with server-first
    AUTHENTICATE, client-final   ──>
                                 <──  OK with server-final, then WELCOME

While authentication is off, WELCOME follows HELLO directly.
"""

from __future__ import annotations

from collections.abc import Mapping

from gateways.native.session import Handler, Session
from plait.wire import messages, users
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.promise import Promise


def login_handlers(welcome: Handler) -> Mapping[int, Handler]:
    """Put the login in front of `welcome`, which answers the HELLO of an admitted client."""

    def hello(session: Session, request: messages.Hello, payload: memoryview) -> None:
        if session.established or session.hello is not None:
            raise BadRequest("HELLO was already sent on this connection")
        client_first = request.options.get(users.OPTION_SCRAM)
        if session.login.required and client_first and isinstance(client_first, str):
            _challenge(session, request, client_first)
        else:
            _admit_anonymous(session, knows_login=client_first is not None)
            welcome(session, request, payload)

    def authenticate(session: Session, request: users.Authenticate, payload: memoryview) -> None:
        server_final = session.login.finish_scram(request.client_final)
        session.write_buffer.append(messages.ok(request.correlation, server_final))
        welcome(session, session.hello, payload)

    return {messages.HELLO: hello, users.AUTHENTICATE: authenticate}


def _admit_anonymous(session: Session, knows_login: bool) -> None:
    try:
        session.login.skip()
    except AuthenticationFailed:
        if knows_login:
            raise
        raise BadRequest(  # an older SDK would report the unknown error code as an internal error
            "this cluster requires authentication, which this client does not support; upgrade the client and "
            "give it a user name and password"
        ) from None


def _challenge(session: Session, request: messages.Hello, client_first: str) -> None:
    def end_on_error(done: Promise[str]) -> None:
        if isinstance(done.error, PlaitError):
            session.end(done.error)

    session.hello = request
    session.reading_paused = True  # until the challenge is in the write buffer
    promise = session.login.start_scram(client_first)
    promise.then(end_on_error)
    session.reply_with(request.correlation, promise, lambda first: messages.ok(request.correlation, first))


def create_user(session: Session, request: users.CreateUser, _: memoryview) -> None:
    promise = session.broker.users.create(request.name, request.password_hash, request.administrator)
    session.reply_empty(request.correlation, promise)


def list_users(session: Session, request: users.ListUsers, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.users.names())


def set_password(session: Session, request: users.SetPassword, _: memoryview) -> None:
    promise = session.broker.users.set_password(request.name, request.password_hash)
    session.reply_empty(request.correlation, promise)


def set_administrator(session: Session, request: users.SetAdministrator, _: memoryview) -> None:
    promise = session.broker.users.set_administrator(request.name, request.administrator)
    session.reply_empty(request.correlation, promise)


def delete_user(session: Session, request: users.DeleteUser, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.users.delete(request.name))


def create_access_key(session: Session, request: users.CreateAccessKey, _: memoryview) -> None:
    promise = session.broker.users.create_key(request.user, request.key_id, request.secret)
    session.reply_empty(request.correlation, promise)


def list_access_keys(session: Session, request: users.ListAccessKeys, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.users.keys(request.user))


def delete_access_key(session: Session, request: users.DeleteAccessKey, _: memoryview) -> None:
    session.reply_empty(request.correlation, session.broker.users.delete_key(request.user, request.key_id))


USER_HANDLERS: dict[int, Handler] = {
    users.CREATE_USER: create_user,
    users.LIST_USERS: list_users,
    users.SET_PASSWORD: set_password,
    users.SET_ADMINISTRATOR: set_administrator,
    users.DELETE_USER: delete_user,
    users.CREATE_ACCESS_KEY: create_access_key,
    users.LIST_ACCESS_KEYS: list_access_keys,
    users.DELETE_ACCESS_KEY: delete_access_key,
}
