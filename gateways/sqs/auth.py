"""Authenticates each SQS and SNS request.

While authentication is off, any access key is accepted. While it is on, a request gets a broker session only after
its signature has been verified with the secret of a user's access key.
"""

from __future__ import annotations

from collections.abc import Awaitable

from cluster.auth.access_keys import AccessKey
from cluster.auth.principal import ANONYMOUS, Principal
from gateways.sqs.errors import AwsError
from gateways.sqs.request import Context, Request
from gateways.sqs.sigv4 import Signature, parse_signature
from node.broker import BrokerSession
from plait.wire.errors import AuthenticationFailed

SESSIONS_MAX = 4_096
"""Maximum cached broker sessions. There is one per pair of user and client address. The oldest is closed first."""


class Authenticator:
    def __init__(self, context: Context) -> None:
        self._node = context.node
        self._auth = context.node.auth
        self._clock = context.env.clock
        self._sessions: dict[tuple[Principal, str], BrokerSession] = {}

    def authenticate(self, request: Request) -> Awaitable[None] | None:
        """Set the request's `principal` and `broker`, or return a coroutine that does. Raises AwsError."""
        if not self._auth.required:
            _refuse_web_pages(request)
            self._attach(request, ANONYMOUS)
            return None
        http = request.http
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in http.headers.items()}
        try:
            signature = parse_signature(http.method.decode(), http.target.decode("latin-1"), headers)
        except AwsError as error:
            reason = "anonymous" if error.shape == "MissingAuthenticationToken" else "credentials"
            self._auth.record_failure(_client(request), reason)
            raise
        accounts = self._auth.accounts
        # Logins are already required while this node is about to turn authentication on, before `enabled` is set.
        key = accounts.keys.get(signature.key_id) if accounts.enabled else None
        if key is None:  # this node's copy of the accounts may be behind
            return self._admit_after_lookup(request, signature)
        self._admit(request, signature, key)
        return None

    async def _admit_after_lookup(self, request: Request, signature: Signature) -> None:
        key = await self._auth.find_access_key(signature.key_id)
        if key is None:  # the id is not logged: it is the secret if the client swapped the two
            self._auth.record_failure(_client(request), "credentials")
            raise AwsError(
                "InvalidClientTokenId",
                "The security token included in the request is invalid. Use an access key from "
                "`plait user key create`.",
            )
        self._admit(request, signature, key)

    def _admit(self, request: Request, signature: Signature, key: AccessKey) -> None:
        try:
            signature.verify(key.secret, request.http.body, self._clock.wall_ms())
        except AwsError:
            self._auth.record_failure(_client(request, Principal(key.user)), "credentials")
            raise
        try:
            self._auth.check_source(_client(request, Principal(key.user)))
        except AuthenticationFailed as error:
            raise AwsError("InvalidClientTokenId", error.message) from None
        self._attach(request, self._auth.accounts.principal(key.user))
        request.http.user = key.user

    def _attach(self, request: Request, principal: Principal) -> None:
        sessions = self._sessions
        key = (principal, request.http.peer_host)
        if key not in sessions:
            if len(sessions) >= SESSIONS_MAX:
                oldest = next(iter(sessions))
                sessions.pop(oldest).close()
            assert principal.user or not self._auth.required, "an anonymous request needs authentication off"
            sessions[key] = BrokerSession(self._node, _client(request, principal), principal.namespace)
        request.principal = principal
        request.broker = sessions[key]


def _client(request: Request, principal: Principal = ANONYMOUS) -> Principal:
    return Principal(principal.user, principal.namespace, request.http.peer_host, "sqs")


def _refuse_web_pages(request: Request) -> None:
    """Refuse a request that a web page has caused, which matters while authentication is off.

    A page can make a browser send a form or a URL to any port, but cannot add Authorization without CORS.
    """
    headers = request.http.headers
    if b"authorization" in headers:
        return
    is_from_web_page = b"origin" in headers or headers.get(b"sec-fetch-site") in (b"cross-site", b"same-site")
    if is_from_web_page:
        raise AwsError(
            "MissingAuthenticationToken",
            "The request comes from a web page and has no Authorization header. Send it with an AWS SDK.",
        )
