"""The user name in a client certificate."""

from __future__ import annotations

import re
from typing import Any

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


def user_in(source: str, certificate: dict[str, Any]) -> str:
    """Return "" if a certificate, as the `ssl` module decodes it, has no such name or several."""
    subject = certificate.get("subject", ())
    if source == "subject":
        return ",".join("+".join(_attribute(*each) for each in part) for part in reversed(subject))
    if source == "uri":
        names = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    else:
        names = [value for part in subject for kind, value in part if kind == "commonName"]
    return str(names[0]) if len(names) == 1 else ""


def _attribute(kind: str, value: str) -> str:
    """Write an attribute as Java does, so that the name is Kafka's principal."""
    if kind in _ENCODED:
        (oid, tag), data = _ENCODED[kind], value.encode()
        return f"{oid}=#{tag:02x}{len(data):02x}{data.hex()}"
    return _KEYWORDS.get(kind, kind) + "=" + _SPECIAL.sub(r"\\\g<0>", value)
