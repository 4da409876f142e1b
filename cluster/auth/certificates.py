"""The user name in a client certificate."""

from __future__ import annotations

import re
from typing import Any

from cluster.auth.subjects import kafka_name
from plait.wire.der import subject_of

_KEYWORDS = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "STREET",
    "userId": "UID",
}
_ENCODED = {"emailAddress": ("1.2.840.113549.1.9.1", 0x16), "serialNumber": ("2.5.4.5", 0x13)}
"""The OID and ASN.1 tag of attributes that RFC 2253 has no keyword for."""
_SPECIAL = re.compile(r'[,=+<>#;"\\]|^ | \Z')


def user_names(source: str, certificate: dict[str, Any], der: bytes) -> tuple[str, ...]:
    """Return the names that a certificate's user may have. The first that exists counts, and errors show the last.

    `certificate` is `der` as the `ssl` module decodes it. It names nobody if it has no such name or several.
    """
    subject = certificate.get("subject", ())
    if source == "subject":
        return _subject_names(subject, der) if subject else ()
    if source == "uri":
        names = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    else:
        names = [value for part in subject for kind, value in part if kind == "commonName"]
    return (names[0],) if len(names) == 1 and names[0] else ()


def _subject_names(subject: Any, der: bytes) -> tuple[str, ...]:
    """The name of version 0.3 comes first, so that an upgrade gives no certificate another user."""
    old_name = ",".join("+".join(_old_attribute(*attribute) for attribute in part) for part in reversed(subject))
    try:
        return old_name, kafka_name(subject_of(der))
    except (IndexError, ValueError):  # OpenSSL also accepts some encodings that are not DER
        return (old_name,)


def _old_attribute(kind: str, value: str) -> str:
    if kind in _ENCODED:
        (oid, tag), data = _ENCODED[kind], value.encode()
        return f"{oid}=#{tag:02x}{len(data):02x}{data.hex()}"
    return _KEYWORDS.get(kind, kind) + "=" + _SPECIAL.sub(r"\\\g<0>", value)
