"""Password hashing, SCRAM compatibility and hash validation."""

from __future__ import annotations

import hmac
from base64 import b64decode
from hashlib import pbkdf2_hmac, sha256

import pytest

from cluster.auth.passwords import HASH_CHARACTERS_MAX, check_hash, check_new_hash
from plait.wire import errors
from plait.wire.passwords import SALT_BYTES, hash_password


def test_new_hashes_must_have_the_standard_parameters():
    assert check_new_hash(hash_password("grün & blau", bytes(SALT_BYTES)))
    for other in (hash_password("a", b"short"), hash_password("a", bytes(SALT_BYTES), 4_096)):
        with pytest.raises(errors.BadRequest, match="iterations"):
            check_new_hash(other)


def test_the_same_password_with_another_salt_is_another_hash():
    assert hash_password("a", b"1" * SALT_BYTES, 1_000) != hash_password("a", b"2" * SALT_BYTES, 1_000)


def test_stored_hash_verifies_a_scram_client():
    """The example of RFC 7677, 3."""
    salt = b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
    kept = hash_password("pencil", salt, 4_096)
    stored, server = kept.split("$")[2].split(":")
    message = (
        b"n=user,r=rOprNGfwEbeRWgbNEkqO,"
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,"
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    )
    proof = b64decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=")
    signature = hmac.digest(b64decode(stored), message, "sha256")
    key = bytes(one ^ other for one, other in zip(proof, signature, strict=True))
    assert sha256(key).digest() == b64decode(stored)
    assert hmac.digest(b64decode(server), message, "sha256") == b64decode(
        "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    )
    assert pbkdf2_hmac("sha256", b"pencil", salt, 4_096) not in (b64decode(stored), b64decode(server))


@pytest.mark.parametrize("password", ["", "x" * 1_025, "\ud800"])
def test_invalid_passwords_are_rejected(password):
    with pytest.raises(errors.BadRequest):
        hash_password(password, b"salt")


@pytest.mark.parametrize(
    "kept",
    [
        "pencil",
        "SCRAM-SHA-256$4096:AA==$AA==",
        "SCRAM-SHA-256$0:AA==$AA==:AA==",
        "SCRAM-SHA-256$9999999:AA==$AA==:AA==",
        "SCRAM-SHA-256$4096:A$AA==:AA==",
        "SCRAM-SHA-256$4096:AA==$AA==:AA==\n",
        "SCRAM-SHA-256$4096:" + "A" * HASH_CHARACTERS_MAX + "$AA==:AA==",
    ],
)
def test_invalid_hash_is_rejected_and_not_echoed(kept):
    with pytest.raises(errors.BadRequest) as caught:
        check_hash(kept)
    assert kept not in str(caught.value)
