"""The lifetime and number of bearer tokens."""

from random import Random
from types import SimpleNamespace

import pytest

from cluster.auth.principal import Principal
from gateways.common.http.logins import TOKEN_LIFETIME_S, TOKENS_PER_USER, Logins
from gateways.common.http.messages import HttpRequest
from plait.wire.errors import AuthenticationFailed


class AnyPassword:
    def __init__(self, source, on_revoked, protocol):
        self.principal = None

    async def check_password(self, user, password):
        self.principal = Principal(user)

    def close(self):
        self.principal = None


def request(token=""):
    found = HttpRequest(b"GET", b"/", {b"authorization": f"Bearer {token}".encode()})
    found.peer_host = "127.0.0.1"
    return found


async def test_tokens_expire_and_a_user_evicts_only_their_own():
    now_ns, random = 0, Random(1)
    broker = SimpleNamespace(
        auth=SimpleNamespace(required=True, new_login=AnyPassword, check_source=lambda _: None)
    )
    logins = Logins(broker, SimpleNamespace(monotonic_ns=lambda: now_ns), lambda: random.randbytes(32))
    users = ["bob"] + ["ann"] * (TOKENS_PER_USER + 1)
    bob, evicted, kept, *_ = [(await logins.log_in(request(), user, ""))[1] for user in users]
    assert [(await logins.authenticate(request(token))).user for token in (bob, kept)] == ["bob", "ann"]
    with pytest.raises(AuthenticationFailed):
        await logins.authenticate(request(evicted))
    now_ns = TOKEN_LIFETIME_S * 1_000_000_000
    with pytest.raises(AuthenticationFailed, match="expired"):
        await logins.authenticate(request(bob))
