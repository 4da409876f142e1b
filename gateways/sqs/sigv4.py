"""Parsing and verification of AWS Signature Version 4, in the Authorization header or a presigned query."""

from __future__ import annotations

import hmac
import re
from calendar import timegm
from collections.abc import Mapping
from functools import lru_cache
from hashlib import sha256
from urllib.parse import parse_qsl, quote

from msgspec import Struct

from gateways.sqs.errors import AwsError

ALGORITHM = "AWS4-HMAC-SHA256"
SERVICES = ("sqs", "sns")
SKEW_S = 15 * 60
"""How far a client's clock may differ from the node's."""
EXPIRES_S_MAX = 7 * 24 * 3600
"""Maximum lifetime of a presigned URL."""
QUERY_FIELDS_MAX = 2_000
SIGNING_KEYS_CACHED = 1_024
MUST_BE_SIGNED = ("host", "x-amz-target")
"""X-Amz-Target selects the action, so an unsigned one could change what a signed request does."""

_CREDENTIAL = re.compile(r"([^/]{1,128})/(([0-9]{8})/[^/]{0,64}/([^/]{1,64})/aws4_request)")
_TIMESTAMP = re.compile(r"([1-9][0-9]{3})(0[1-9]|1[0-2])([0-9]{2})T([0-9]{2})([0-9]{2})([0-9]{2})Z")
_EXPIRES = re.compile(r"[0-9]{1,6}")
_SLASHES = re.compile("//+")
_BLANKS = re.compile(r"[ \t]+")


class Signature(Struct, frozen=True):
    """What a request claims. Nothing in it can be trusted before `verify` returns."""

    key_id: str
    scope: str
    timestamp: str
    expires_s: int
    """How long after `timestamp` the request is valid."""
    canonical_head: str
    """The canonical request up to the hash of the body."""
    value: str

    def verify(self, secret: str, body: bytes, now_ms: int) -> None:
        """Raises AwsError. The body is always hashed, whatever X-Amz-Content-Sha256 says."""
        canonical = (self.canonical_head + sha256(body).hexdigest()).encode("latin-1")
        text = f"{ALGORITHM}\n{self.timestamp}\n{self.scope}\n{sha256(canonical).hexdigest()}"
        expected = hmac.digest(_signing_key(secret, self.scope), text.encode("latin-1"), "sha256").hex()
        if not hmac.compare_digest(expected.encode(), self.value.encode("latin-1")):
            raise _mismatch(
                "The request signature we calculated does not match the signature you provided. Check the secret "
                "access key, and that no proxy changes the Host header, the path or the body."
            )
        age_s = now_ms // 1000 - timegm(tuple(map(int, _TIMESTAMP.findall(self.timestamp)[0])))
        if age_s > self.expires_s:
            raise _mismatch(
                f"Signature expired: {self.timestamp} is {age_s} s ago, and it was valid for {self.expires_s} s. "
                "Sign the request again, or correct the clock."
            )
        if -age_s > SKEW_S:
            raise _mismatch(
                f"Signature not yet current: {self.timestamp} is {-age_s} s in the future. Correct the clock."
            )


def parse_signature(method: str, target: str, headers: Mapping[str, str]) -> Signature:
    """Raises AwsError.

    All text is the request's bytes as Latin-1. Header names are lowercase, and repeated values are joined by ",".
    """
    path, _, query = target.partition("?")
    try:
        pairs = parse_qsl(query, True, encoding="latin-1", max_num_fields=QUERY_FIELDS_MAX) if query else []
    except ValueError:
        raise _incomplete(f"The query has more than {QUERY_FIELDS_MAX:,} parameters. Use a POST body.") from None
    if "authorization" in headers:
        algorithm, _, rest = headers["authorization"].partition(" ")
        fields = dict(part.strip().partition("=")[::2] for part in rest.split(","))
        timestamp, expires_s = headers.get("x-amz-date", ""), SKEW_S
    else:
        fields = {name.removeprefix("X-Amz-"): value for name, value in pairs if name.startswith("X-Amz-")}
        if "Signature" not in fields:
            raise AwsError(
                "MissingAuthenticationToken",
                "This cluster requires signed requests. Create an access key with `plait user key create`.",
            )
        pairs = [pair for pair in pairs if pair[0] != "X-Amz-Signature"]
        algorithm, timestamp, expires_s = fields.get("Algorithm", ""), fields.get("Date", ""), _expires_s(fields)
    if algorithm != ALGORITHM:
        raise _incomplete(f"The signature's algorithm is not supported. Use {ALGORITHM}.")
    key_id, scope = _parse_credential(fields.get("Credential", ""), timestamp)
    if "Signature" not in fields:
        raise _incomplete("The Authorization header needs a Signature parameter.")
    signed = fields.get("SignedHeaders", "")
    canonical_path = quote(_SLASHES.sub("/", path) or "/", encoding="latin-1")
    head = (
        f"{method}\n{canonical_path}\n{_canonical_query(pairs)}\n{_canonical_headers(signed, headers)}\n{signed}\n"
    )
    return Signature(key_id, scope, timestamp, expires_s, head, fields["Signature"])


def _parse_credential(credential: str, timestamp: str) -> tuple[str, str]:
    """Return the key id and the scope."""
    parsed = _CREDENTIAL.fullmatch(credential)
    if parsed is None:
        raise _incomplete("Credential must have the form KEY_ID/YYYYMMDD/REGION/SERVICE/aws4_request.")
    if not _TIMESTAMP.fullmatch(timestamp):
        raise _incomplete(f"X-Amz-Date must have the form YYYYMMDDTHHMMSSZ, got {timestamp!r:.40}.")
    key_id, scope, date, service = parsed.groups()
    if date != timestamp[:8]:
        raise _mismatch(f"The date in Credential, {date}, must be that of X-Amz-Date, {timestamp}.")
    if service not in SERVICES:
        raise _mismatch(f"Credential must be scoped to the service 'sqs' or 'sns', got {service!r}.")
    return key_id, scope


def _expires_s(fields: Mapping[str, str]) -> int:
    text = fields.get("Expires", str(SKEW_S))
    if not _EXPIRES.fullmatch(text) or int(text) > EXPIRES_S_MAX:
        raise _incomplete(f"X-Amz-Expires must be 0 to {EXPIRES_S_MAX} seconds, got {text!r:.40}.")
    return int(text)


def _canonical_query(pairs: list[tuple[str, str]]) -> str:
    encoded = sorted((quote(name, "", "latin-1"), quote(value, "", "latin-1")) for name, value in pairs)
    return "&".join(f"{name}={value}" for name, value in encoded)


def _canonical_headers(signed: str, headers: Mapping[str, str]) -> str:
    names = dict.fromkeys(signed.split(";"))  # a repeated name must not multiply the text to hash
    for name in MUST_BE_SIGNED:
        if name in headers and name not in names:
            raise _incomplete(f"SignedHeaders must include {name}.")
    for name in names:
        if name not in headers:
            raise _mismatch(f"The signed header {name!r:.80} is not in the request. Send every signed header.")
    return "".join(f"{name}:{_BLANKS.sub(' ', headers[name]).strip(' ')}\n" for name in names)


@lru_cache(SIGNING_KEYS_CACHED)
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode("latin-1"), "sha256")
    return key


def _incomplete(message: str) -> AwsError:
    return AwsError("IncompleteSignature", message)


def _mismatch(message: str) -> AwsError:
    return AwsError("SignatureDoesNotMatch", message)
