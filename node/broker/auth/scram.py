"""The broker's side of a SCRAM exchange, which leaves password hashing to the client.

A proof is accepted only if it matches one of the user's currently valid hashes. An unknown user gets a challenge
from a *decoy* hash, so that neither the response nor its timing reveals who exists.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from typing import Any

from cluster.auth.accounts import Accounts
from cluster.auth.passwords import decoy, is_scram, parse_hash

CLIENT_FIRST_BYTES_MAX = 1_000
"""Maximum size of SCRAM's first message, which bounds the cost of normalizing the user name."""


class ScramExchange:
    def __init__(self, mechanism: Any, accounts: Accounts, now_ms: Callable[[], int]) -> None:
        self.user = ""
        self.mechanism: str = mechanism.name
        self._accounts = accounts
        self._now_ms = now_ms
        self._server = mechanism.make_server(self._look_up)

    def challenge(self, client_first: str) -> str:
        """Return the server-first-message, also for an unknown user, or "" if the client's is invalid."""
        fits = len(client_first.encode()) <= CLIENT_FIRST_BYTES_MAX
        is_valid = fits and _accepts(self._server.set_client_first, client_first)
        return str(self._server.get_server_first()) if is_valid else ""

    def verify(self, client_final: str) -> tuple[str, str]:
        """Return the hash that the client's proof matches and the server-final-message, or two empty strings."""
        _allow_repeated_nonce(self._server, client_final)
        hashes = self._hashes()
        # A user has two hashes during a rotation, and a hash has keys for each Unicode form of its password.
        # Each attempt uses up the server's state, so it runs on a copy.
        for stored in hashes:
            for keys in parse_hash(stored, self.mechanism).keys:
                server = copy(self._server)
                server.stored_key, server.server_key = keys
                if _accepts(server.set_client_final, client_final):
                    return stored, str(server.get_server_final())
        if not hashes:  # check against the decoy, to take as long as for a real user
            _accepts(self._server.set_client_final, client_final)
        return "", ""

    def _hashes(self) -> list[str]:
        return [*filter(is_scram, self._accounts.valid_hashes(self.user, self._now_ms(), self.mechanism))]

    def _look_up(self, user: str) -> tuple[bytes, bytes, bytes, int]:
        """Return what scramp needs for a user's challenge."""
        self.user = user
        verifier = decoy(self._accounts.decoy_key, user, self.mechanism)  # always computed, for equal timing
        hashes = self._hashes()
        if hashes:
            verifier = parse_hash(hashes[0], self.mechanism)  # during a rotation, both hashes have the same salt
        stored_key, server_key = verifier.keys[0]
        return verifier.salt, stored_key, server_key, verifier.iterations


def user_in(client_first: object) -> str:
    """Return the user that a client-first-message such as "n,,n=shop,r=nonce" names, or ""."""
    fields = client_first.split(",", 3) if isinstance(client_first, str) else []
    if len(fields) < 4 or not fields[2].startswith("n="):
        return ""
    return fields[2].removeprefix("n=").replace("=2C", ",").replace("=3D", "=")


def import_mechanism(name: str) -> Any:
    from scramp import ScramMechanism  # type: ignore[import-untyped]  # no stubs

    return ScramMechanism(name)


def _allow_repeated_nonce(scram: Any, client_final: str) -> None:
    """Expect the client's nonce twice if the message has that form, which old librdkafka sends.

    This allows no replay: the message still has the server's nonce, and the proof covers the whole exchange.
    """
    nonce = str(scram.nonce)  # the client's nonce, followed by the server's
    client_nonce = nonce.removesuffix(str(scram.s_nonce))
    repeated = client_nonce + nonce
    if f",r={repeated}," in client_final:
        scram.nonce = type(scram.nonce)(repeated)


def _accepts(step: Callable[[str], None], message: str) -> bool:
    from scramp import ScramException

    try:
        step(message)
    except (ScramException, ValueError):
        return False
    return True
