"""The user name in a client certificate."""

from __future__ import annotations

import re
from typing import Any

from cluster.auth.subjects import kafka_name
from plait.common.der import subject_of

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
    """Return the user names that a certificate may stand for.

    The client logs in as the first of them that exists. If none does, the error shows the last.

    `source` says where the name is: in the whole "subject", in a "uri", or else in the common name. A certificate
    with no such field, or with several, names nobody. `certificate` is `der` as the `ssl` module decodes it.
    """
    subject = certificate.get("subject", ())
    if source == "subject":
        return _subject_names(subject, der) if subject else ()
    if source == "uri":
        names = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    else:
        names = []
        for part in subject:
            names += [value for kind, value in part if kind == "commonName"]
    return (names[0],) if len(names) == 1 and names[0] else ()


def _subject_names(subject: Any, der: bytes) -> tuple[str, ...]:
    """Return the subject as Plait 0.3 wrote it, and as Kafka writes it.

    The old form comes first, so that a certificate keeps its user after an upgrade.
    """
    old_parts = []
    for part in reversed(subject):
        old_parts.append("+".join(_old_attribute(kind, value) for kind, value in part))
    old_name = ",".join(old_parts)
    try:
        return old_name, kafka_name(subject_of(der))
    except (IndexError, ValueError):  # OpenSSL also accepts some encodings that are not DER
        return (old_name,)


def _old_attribute(kind: str, value: str) -> str:
    """Write one attribute as Plait 0.3 did: as hexadecimal DER, or as text with backslash escapes."""
    if kind in _ENCODED:
        oid, tag = _ENCODED[kind]
        data = value.encode()
        return f"{oid}=#{tag:02x}{len(data):02x}{data.hex()}"
    escaped = _SPECIAL.sub(r"\\\g<0>", value)  # puts a backslash before each special character
    return _KEYWORDS.get(kind, kind) + "=" + escaped
