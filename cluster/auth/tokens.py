"""Checks JSON Web Tokens with PyJWT, which is an optional dependency and slow to import.

A token is accepted only if it names a trusted issuer and its audience, is signed with one of that issuer's keys,
and is within its time of validity. No error contains a token.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property, lru_cache
from typing import Any

import jwt
import msgspec
from jwt.algorithms import RSAAlgorithm  # noqa: F401 - fails if `cryptography` is missing

from cluster.auth.claims import is_security_event
from cluster.auth.issuers import Issuer, Key
from plait.wire.errors import AuthenticationFailed, BadRequest
from plait.wire.passwords import TOKEN_CHARACTERS_MAX

ALGORITHMS = {
    "RS256": "RSA",
    "RS384": "RSA",
    "RS512": "RSA",
    "PS256": "RSA",
    "PS384": "RSA",
    "PS512": "RSA",
    "ES256": "EC",
    "ES384": "EC",
    "ES512": "EC",
    "EdDSA": "OKP",
}
"""The key type of each algorithm. Symmetric algorithms are refused, or anyone could sign with a public key."""
KEYS_MAX = 32
KEY_FIELD_CHARACTERS_MAX = 1_400
"""Fits an RSA key of 8,192 bits."""
RSA_BITS_MIN = 2_048
CLOCK_SKEW_MS = 60_000
"""By how much a provider's clock may be ahead."""
_TIME_LIMIT_S = 1e12
"""No real time in seconds reaches this, but the current time in milliseconds does."""
_PUBLIC_FIELDS = ("kty", "kid", "alg", "crv", "n", "e", "x", "y")
_INVALID = (jwt.PyJWTError, ValueError, TypeError, RecursionError)


class Token:
    """A token for a trusted issuer and audience. Only `verify` shows that it is genuine.

    Raises AuthenticationFailed, with one of a few constant texts.
    """

    def __init__(self, text: str, issuers: Iterable[Issuer]) -> None:
        if len(text) > TOKEN_CHARACTERS_MAX:
            raise AuthenticationFailed(f"it has more than {TOKEN_CHARACTERS_MAX:,} characters")
        try:
            parts = jwt.decode_complete(text, options={"verify_signature": False})
        except _INVALID:
            raise AuthenticationFailed("it is not a JSON Web Token") from None
        self._text = text
        self._algorithm = parts["header"].get("alg")
        self.claims = parts["payload"]
        self.key_id: str = parts["header"].get("kid", "")
        if not isinstance(self._algorithm, str) or self._algorithm not in ALGORITHMS:
            raise AuthenticationFailed("it is not signed with an RSA, EC or EdDSA key")
        if is_security_event(parts["header"], self.claims):
            raise AuthenticationFailed("it reports a logout or another security event")
        self.issuer = self._issuer_among(issuers)
        self.keys = self._keys_of(self.issuer)

    @cached_property
    def signing_key(self) -> Key | None:
        """The issuer's key that made the signature, if any."""
        for key in self.keys:
            if self._is_signed_by(key):
                return key
        return None

    def user_for(self, issuer: Issuer) -> str:
        """Return the user that an issuer's mappings select, or ""."""
        return issuer.user_of(issuer.claim_in(self.claims))

    def user_under(self, issuers: Iterable[Issuer]) -> str:
        """Return the user that this token would log in as if `issuers` were the trusted ones, or "".

        This ignores the expiry.
        """
        try:
            issuer = self._issuer_among(issuers)
        except AuthenticationFailed:
            return ""
        keys = self._keys_of(issuer)
        # `signing_key` is cached, so the first test usually saves checking the signature again.
        is_genuine = self.signing_key in keys or any(map(self._is_signed_by, keys))
        return self.user_for(issuer) if is_genuine else ""

    def verify(self, now_ms: int) -> int:
        """Check the signature and the times, and return when the token expires. Raises AuthenticationFailed.

        The times are compared with `now_ms` here, because PyJWT would use this machine's clock.
        """
        if not self.keys:
            raise AuthenticationFailed("its key is not among the issuer's keys")
        if self.signing_key is None:
            raise AuthenticationFailed("its signature is wrong")
        begins_s = self.claims.get("nbf", 0)
        ends_s = self.claims.get("exp")
        if not (_is_time_in_seconds(begins_s) and _is_time_in_seconds(ends_s)):
            raise AuthenticationFailed("its exp or nbf is not a time in seconds")
        if ends_s * 1_000 <= now_ms:
            raise AuthenticationFailed("it has expired")
        if begins_s * 1_000 > now_ms + CLOCK_SKEW_MS:
            raise AuthenticationFailed("it is not valid yet")
        return int(ends_s * 1_000)

    def _issuer_among(self, issuers: Iterable[Issuer]) -> Issuer:
        trusted = [issuer for issuer in issuers if issuer.issues(self.claims.get("iss"))]
        if not trusted:
            raise AuthenticationFailed("its iss is not the URL of a trusted issuer; see `plait issuer list`")
        addressed = [issuer for issuer in trusted if issuer.is_audience_of(self.claims)]
        if addressed:
            return addressed[0]
        # The token is refused. Give a hint if the issuer only looks for its audience in the wrong claim.
        if any(issuer.audience == self.claims.get("client_id") for issuer in trusted):
            raise AuthenticationFailed("only its client_id has the audience; see --audience-claim")
        raise AuthenticationFailed("it is for another audience")

    def _keys_of(self, issuer: Issuer) -> list[Key]:
        """Return the keys that may have signed the token. A missing key id, on either side, matches any."""
        if self.key_id == "":
            return list(issuer.keys)
        return [key for key in issuer.keys if "kid" not in key or key["kid"] == self.key_id]

    def _is_signed_by(self, key: Key) -> bool:
        key_algorithm = key.get("alg", self._algorithm)  # a key that names none suits any algorithm of its type
        if key_algorithm != self._algorithm or key.get("kty") != ALGORITHMS[self._algorithm]:
            return False
        try:
            jwt.api_jws.decode(self._text, _load(tuple(key.items())), [self._algorithm])
        except _INVALID:
            return False
        return True


def _is_time_in_seconds(claim: Any) -> bool:
    return type(claim) in (int, float) and abs(claim) < _TIME_LIMIT_S


def signing_keys(key_set: bytes) -> list[Key]:
    """Return the public parts of the usable keys in a JSON Web Key Set. Raises BadRequest."""
    try:
        given = msgspec.convert(msgspec.json.decode(key_set)["keys"], list[dict[str, Any]])
    except (*_INVALID, KeyError, msgspec.MsgspecError):
        raise BadRequest('the keys are not a JSON Web Key Set, which has the form {"keys": [...]}') from None
    signing = [key for key in given if key.get("use", "sig") == "sig"]
    if len(signing) > KEYS_MAX:
        raise BadRequest(f"the key set has {len(signing)} signing keys; at most {KEYS_MAX} are allowed")
    usable = []
    for key in signing:
        public = {name: key[name] for name in _PUBLIC_FIELDS if isinstance(key.get(name), str)}
        if _is_usable(public):
            usable.append(public)
    if not usable:
        raise BadRequest(
            f"the key set has no signing key of type EC, Ed25519, or RSA with {RSA_BITS_MIN} to 8192 bits"
        )
    return sorted(usable, key=str)


def _is_usable(key: Key) -> bool:
    if key.get("kty") not in ALGORITHMS.values() or max(map(len, key.values())) > KEY_FIELD_CHARACTERS_MAX:
        return False
    try:
        loaded = _load(tuple(key.items()))
    except _INVALID:
        return False
    return key["kty"] != "RSA" or bool(loaded.key_size >= RSA_BITS_MIN)


@lru_cache(maxsize=256)
def _load(fields: tuple[tuple[str, str], ...]) -> Any:
    return jwt.PyJWK(dict(fields)).key
