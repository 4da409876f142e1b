"""Logins with SASL PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER. A token is renewed as in KIP-368.

`Session.open` admits the client. It is called here only after the login has checked a password, proof or token.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from gateways.kafka.session import Handlers, Request, Response, Session
from plait.wire.errors import AuthenticationFailed, PlaitError

PLAIN = "PLAIN"
OAUTHBEARER = "OAUTHBEARER"
SCRAM = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
"""Maps Kafka's number for each SCRAM mechanism to its name."""
_BEARER = re.compile(r"\x01auth=(?i:bearer) +([^\x01]*)")
"""The token in the client's message of RFC 7628. The token decides the user, so the other fields are ignored."""


class Exchange:
    """The progress of a connection's login. Each step takes a SASL message and returns the broker's reply."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._mechanism = ""
        self._step: Callable[[str], Awaitable[str]] | None = None

    def may_begin(self, mechanism: str, version: int) -> bool:
        """Allow one login per connection, and renewals of an OAuth token, which need SaslHandshake version 1."""
        is_renewal = self._session.login.has_token and mechanism == self._mechanism and version > 0
        return is_renewal or not self._mechanism

    def begin(self, mechanism: str) -> None:
        self._mechanism = mechanism
        if mechanism == PLAIN:
            self._step = self._plain
        elif mechanism == OAUTHBEARER:
            self._step = self._bearer
        else:
            self._step = self._scram_first

    async def advance(self, token: bytes) -> bytes:
        """Run the next step of the login. Raises KafkaError or PlaitError."""
        step = self._step
        self._step = None  # each step runs once, and sets the next one if there is any
        if step is None:
            raise KafkaError(Code.ILLEGAL_SASL_STATE, "no login is in progress; send SaslHandshake first")
        try:
            text = token.decode()
        except UnicodeDecodeError:
            raise AuthenticationFailed("the SASL token is not UTF-8") from None
        return (await step(text)).encode()

    async def _plain(self, token: str) -> str:
        if token.count("\0") != 2:
            raise AuthenticationFailed("the PLAIN token has no user name and password")
        authorization_id, user, password = token.split("\0")
        if authorization_id not in ("", user):
            raise AuthenticationFailed(
                f"the authorization id {authorization_id!r:.300} must be empty or the user name"
            )
        if self._session.login.has_token:  # the first password was an OAuth token, and this one renews it
            return await self._token(password)
        await self._session.login.check_password(user, password)
        self._session.open()
        return ""

    async def _bearer(self, message: str) -> str:
        match = _BEARER.search(message)
        return await self._token(match[1] if match else "")

    async def _token(self, token: str) -> str:
        is_renewal = self._session.login.has_token
        await self._session.login.check_token(token)
        if not is_renewal:
            self._session.open()
        return ""

    async def _scram_first(self, token: str) -> str:
        self._step = self._scram_final
        return await self._session.login.start_scram(token, self._mechanism).wait()

    async def _scram_final(self, token: str) -> str:
        proof = self._session.login.finish_scram(token)
        self._session.open()
        return proof


def handshake(request: Request) -> Response:
    session = request.session
    mechanism = request.body.mechanism
    exchange = session.state(Exchange)
    mechanisms = [PLAIN, *SCRAM.values()]
    # OAUTHBEARER is offered if a token issuer is configured. A client that asks for it may try even without one,
    # because the error of the failed login then tells it what is missing.
    if mechanism == OAUTHBEARER or session.node.auth.accounts.issuers.by_name:
        mechanisms.append(OAUTHBEARER)
    may_begin = exchange.may_begin(mechanism, request.version)
    if not may_begin or mechanism not in mechanisms:
        session.close_after_responses()
        code = Code.UNSUPPORTED_SASL_MECHANISM if may_begin else Code.ILLEGAL_SASL_STATE
        return {"error_code": code, "mechanisms": mechanisms}
    exchange.begin(mechanism)
    session.bare_tokens = request.version == 0  # SASL messages then come without Kafka's request header
    return {"mechanisms": mechanisms}


async def authenticate(request: Request) -> Response | None:
    session = request.session
    try:
        reply = await session.state(Exchange).advance(request.body.auth_bytes)
        return {"auth_bytes": reply, "session_lifetime_ms": session.login.token_lifetime_ms}
    except (KafkaError, PlaitError) as error:
        # Clients give up after an error code, but reconnect after a disconnect, so a retriable error disconnects.
        # So does any error with `bare_tokens`, where a response has no field for an error code.
        if session.bare_tokens or (isinstance(error, PlaitError) and error.retriable):
            session.disconnect(f"the login failed: {error.message}")
            return None
        session.close_after_responses()
        code = error.code if isinstance(error, KafkaError) else Code.SASL_AUTHENTICATION_FAILED
        return {"error_code": code, "error_message": request.message(error)}


HANDLERS: Handlers = {SASL_HANDSHAKE: handshake, SASL_AUTHENTICATE: authenticate}
