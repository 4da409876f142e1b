"""Handlers for the handshake and login.

    HELLO with client-first      ──>
                                 <──  OK with server-first
    AUTHENTICATE, client-final   ──>
                                 <──  OK with server-final, then WELCOME

With a token or certificate, or while authentication is off, WELCOME follows HELLO directly.

While authentication is on, `_welcome` runs only after a SCRAM proof, a token or a certificate has been checked.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError, UnsupportedVersion
from plait.wire.native import responses
from plait.wire.native.features import (
    BROKER_FEATURES,
    OPTION_ENTRY,
    OPTION_HEARTBEAT,
    OPTION_LEADERS,
    OPTION_PENDING,
    OPTION_RACK,
    VERSION_MAX,
    VERSION_MIN,
)
from plait.wire.native.requests import core, users
from replication.runtime.promise import Promise, spawn


@handles(core.Hello)
def hello(session: Session, request: core.Hello, _: memoryview) -> None:
    if session.established or session.hello is not None:
        raise BadRequest("HELLO was already sent on this connection")
    client_first = request.options.get(users.OPTION_SCRAM)
    token = request.options.get(users.OPTION_TOKEN)
    if session.login.required and client_first and isinstance(client_first, str):
        _challenge(session, request, client_first)
    elif session.login.required and isinstance(token, str):
        _welcome_after(session, request, session.login.check_token(token))
    elif session.login.required and session.certificate_names:
        _welcome_after(session, request, session.login.check_certificate(session.certificate_names))
    else:
        _admit_anonymous(session, client_first)
        _welcome(session, request)


@handles(users.Authenticate)
def authenticate(session: Session, request: users.Authenticate, _: memoryview) -> None:
    server_final = session.login.finish_scram(request.client_final)
    session.write_buffer.append(responses.ok(request.correlation, server_final))
    assert session.hello is not None, "finish_scram raises unless a challenge was sent"
    _welcome(session, session.hello)


@handles(users.RenewToken)
def renew_token(session: Session, request: users.RenewToken, _: memoryview) -> None:
    login = session.login
    if not login.has_token:
        raise BadRequest("this connection did not log in with a token")
    renewed = spawn(session.node.tasks, "renew token", login.check_token(request.token))
    session.reply(request.correlation, renewed.map(lambda _: {"token_lifetime_ms": login.token_lifetime_ms}))


def _welcome_after(session: Session, request: core.Hello, login: Awaitable[None]) -> None:
    """Pause reading until `login` has checked the token or certificate. Then welcome the client, or disconnect."""

    async def run() -> None:
        try:
            await login
            _welcome(session, request)
            session.on_replied()  # resumes reading
        except PlaitError as error:
            session.end(error)
        except Exception as error:  # a bug must close only this connection
            session.fail(error)

    session.hello = request
    session.reading_paused = True
    session.node.tasks.spawn("native login", run)


def _admit_anonymous(session: Session, client_first: object) -> None:
    """Go on without a login, or raise if the cluster requires one."""
    # A client that supports logins sends the SCRAM option even without a password, but empty.
    knows_login = client_first is not None
    try:
        session.login.skip_scram(client_first)
    except AuthenticationFailed:
        if knows_login:
            raise
        raise BadRequest(  # as docs/reference/native-protocol.md promises to such a client
            "this cluster requires authentication, which this client does not support; upgrade the client and "
            "give it a user name and password"
        ) from None


def _challenge(session: Session, request: core.Hello, client_first: str) -> None:
    def end_on_error(done: Promise[str]) -> None:
        if isinstance(done.error, PlaitError):
            session.end(done.error)

    session.hello = request
    session.reading_paused = True  # until the challenge is in the write buffer
    promise = session.login.start_scram(client_first)
    promise.then(end_on_error)
    session.reply_with(request.correlation, promise, lambda first: responses.ok(request.correlation, first))


def _welcome(session: Session, request: core.Hello) -> None:
    """Negotiate the protocol version and namespace. Raises UnsupportedVersion or NameInvalid."""
    version = min(request.max_version, VERSION_MAX)
    if version < max(request.min_version, VERSION_MIN):
        raise UnsupportedVersion(
            f"this broker supports protocol versions {VERSION_MIN} to {VERSION_MAX}, "
            f"the client {request.min_version} to {request.max_version}; upgrade the older one"
        )
    assert session.login.principal.user or not session.login.required, "the client must have logged in"
    session.establish(request.namespace)
    session.client_name = request.client
    session.publishing.leader_hints = request.options.get(OPTION_LEADERS) is True
    session.accepts_pending = request.options.get(OPTION_PENDING) is True
    broker = session.node
    # WELCOME's map of `limits` also carries the broker's features, and facts about this connection.
    limits: dict[str, Any] = {
        "max_frame_bytes": session.max_frame_bytes,
        "max_record_bytes": broker.limits.max_record_bytes,
        "max_batch_bytes": broker.limits.max_batch_bytes,
        "features": list(BROKER_FEATURES),
    }
    login = session.login
    if login.principal.is_external:
        limits |= {"user": login.principal.user, "token_lifetime_ms": login.token_lifetime_ms}
    if request.options.get(OPTION_HEARTBEAT) is True and session.limits.heartbeat_timeout_s:
        session.heartbeat_timeout_s = session.limits.heartbeat_timeout_s
        limits["heartbeat_timeout_ms"] = round(session.heartbeat_timeout_s * 1_000)
    rack = request.options.get(OPTION_RACK)
    if isinstance(rack, str):
        session.client_rack = rack
    # On a client's extra connection to a partition's leader, this names the node of its main connection.
    entry = request.options.get(OPTION_ENTRY)
    if isinstance(entry, int):
        session.publishing.set_entry_node(entry)
    nearer = session.nearer_address()  # a host in the client's rack that it should use instead, or ""
    if nearer:
        limits[responses.NEARER_HOST] = nearer
    session.write_buffer.append(
        responses.welcome(
            request.correlation, version, broker.cluster_id, broker.node_id, broker.incarnation, limits
        )
    )
