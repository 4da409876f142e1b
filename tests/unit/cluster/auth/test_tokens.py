"""Key sets, signatures and claims."""

import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from hypothesis import given
from hypothesis import strategies as st
from jwt.utils import base64url_encode
from msgspec.structs import replace

from cluster.auth.fetch_limit import FetchLimit
from cluster.auth.issuers import Issuer
from cluster.auth.tokens import Token, signing_keys
from plait.wire.errors import AuthenticationFailed, BadRequest

RSA, EDWARDS = rsa.generate_private_key(65_537, 2_048), ed25519.Ed25519PrivateKey.generate()
PRIVATE = [jwt.algorithms.RSAAlgorithm.to_jwk(RSA, True), jwt.algorithms.OKPAlgorithm.to_jwk(EDWARDS, True)]
CLAIMS = {"iss": "url", "aud": ["other", "plait"], "sub": "kim", "exp": 2}
VALUES = st.recursive(st.none() | st.booleans() | st.floats() | st.text(max_size=3), st.lists, max_leaves=3)


def keys_of(*keys):
    return signing_keys(json.dumps({"keys": keys}).encode())


ISSUER = Issuer("main", "url/", "plait", keys=keys_of(*PRIVATE))


def expiry_ms(text):
    return Token(text, [ISSUER]).verify(1_000)


@pytest.mark.parametrize(("algorithm", "key"), [("RS256", RSA), ("PS512", RSA), ("EdDSA", EDWARDS)])
def test_keys_need_no_algorithm_or_id(algorithm, key):
    assert expiry_ms(jwt.encode(CLAIMS, key, algorithm)) == 2_000


def test_only_public_parts_of_strong_signing_keys_are_kept():
    assert sorted(map(sorted, ISSUER.keys)) == [["crv", "kty", "x"], ["e", "kty", "n"]]
    weak = jwt.algorithms.RSAAlgorithm.to_jwk(rsa.generate_private_key(65_537, 1_024), True)
    with pytest.raises(BadRequest, match="no signing key"):
        keys_of(weak, PRIVATE[0] | {"use": "enc"}, {"kty": "oct", "k": "c2VjcmV0"}, {"kty": "EC"}, {})


@pytest.mark.parametrize(
    "claims", [{"exp": None}, {"exp": float("nan")}, {"exp": 1}, {"nbf": 62}, {"aud": "plaits"}]
)
def test_signed_token_with_a_bad_claim_is_refused(claims):
    with pytest.raises(AuthenticationFailed):
        expiry_ms(jwt.encode(CLAIMS | claims, RSA, "RS256"))


def test_public_key_is_no_shared_secret():
    with pytest.raises(AuthenticationFailed, match="not signed"):
        expiry_ms(jwt.encode(CLAIMS, PRIVATE[0]["n"], "HS256"))


@given(
    st.dictionaries(st.sampled_from(["alg", "kid", "crit", "b64"]), VALUES),
    st.dictionaries(st.sampled_from([*CLAIMS]), VALUES),
)
def test_malformed_token_is_refused(header, claims):
    parts = [
        base64url_encode(json.dumps(each).encode()) for each in ({"alg": "RS256"} | header, CLAIMS | claims, 1)
    ]
    with pytest.raises(AuthenticationFailed):
        expiry_ms(b".".join(parts).decode())


@pytest.mark.parametrize(
    ("header", "claims"),
    [
        ({"typ": "logout+jwt"}, {}),
        ({"typ": "application/SecEvent+JWT"}, {}),
        ({}, {"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}),
    ],
)
def test_security_event_is_no_login(header, claims):
    with pytest.raises(AuthenticationFailed, match="logout"):
        expiry_ms(jwt.encode(CLAIMS | claims, EDWARDS, "EdDSA", header))


def test_own_claim_named_events_is_no_security_event():
    assert expiry_ms(jwt.encode(CLAIMS | {"events": {"read": True}}, EDWARDS, "EdDSA", {"typ": "at+jwt"}))


@pytest.mark.parametrize(("audience_claim", "other"), [("aud", "client_id"), ("client_id", "aud")])
def test_only_the_chosen_claim_has_the_audience(audience_claim, other):
    issuers = [replace(ISSUER, audience_claim=audience_claim)]
    assert Token(jwt.encode({"iss": "url", audience_claim: "plait"}, EDWARDS, "EdDSA"), issuers).signing_key
    with pytest.raises(AuthenticationFailed, match="audience"):
        Token(jwt.encode({"iss": "url", other: "plait"}, EDWARDS, "EdDSA"), issuers)


@pytest.mark.parametrize(
    ("name", "claims", "plain", "expanded"),
    [
        ("realm_access.roles", {"realm_access": {"roles": ["x", "shop"]}}, "", "kim"),
        (
            "resource_access.my.app.roles",
            {"resource_access": {"my": {}, "my.app": {"roles": ["shop"]}}},
            "",
            "kim",
        ),
        ("kubernetes.io.namespace", {"kubernetes.io": {"namespace": "shop"}}, "", "kim"),
        ("https://example.com/roles", {"https://example.com/roles": ["shop"]}, "kim", "kim"),
        ("a.b", {"a.b": "x", "a": {"b": "shop"}}, "", ""),
        ("a.b", {"a": "b"}, "", ""),
        ("a.b", {}, "", ""),
        ("scope", {"scope": "openid shop"}, "", "kim"),
        ("scope", {"scope": "openid shops"}, "", ""),
        ("scp", {"scp": ["openid", "shop"]}, "kim", "kim"),
        ("groups", {"groups": "former shop staff"}, "", ""),
    ],
)
def test_nested_claims_and_scopes(name, claims, plain, expanded):
    token = Token(jwt.encode(CLAIMS | claims, EDWARDS, "EdDSA"), [ISSUER])
    issuer = replace(ISSUER, user_claim=name, users=[("shop", "kim")])
    assert token.user_for(issuer) == plain
    assert token.user_for(replace(issuer, expand_claim=True)) == expanded


def test_bad_tokens_cause_few_fetches_and_delay_no_new_key():
    limit = FetchLimit()
    assert [*filter(limit.admit_wrong_signature, range(0, 30_000, 100))] == [0, 10_000, 20_000]
    assert [key for key in "aabcd" if limit.admit_unknown_key(key, 20_000)] == ["a", "b", "c"]
    assert limit.admit_unknown_key("d", 50_000)
