"""Writes a certificate's subject as Java's X500Principal does, so that the name is Kafka's principal."""

from __future__ import annotations

import re

from plait.common.der import Item, dotted

_KEYWORDS = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
"""RFC 2253's keywords, by object identifier. Another attribute is written as its identifier and encoded value."""
_ENCODINGS = {0x0C: "utf-8", 0x13: "ascii", 0x14: "latin-1", 0x16: "ascii", 0x1B: "ascii", 0x1E: "utf-16-be"}
"""By ASN.1 tag: UTF8String, PrintableString, T61String, IA5String, GeneralString and BMPString."""
_SPECIAL = re.compile(r'[,=+<>#;"\\]')
_PADDING = " \r"


def kafka_name(subject: Item) -> str:
    parts = ["+".join(map(_attribute, part.children())) for part in subject.children()]
    return ",".join(reversed(parts))


def _attribute(attribute: Item) -> str:
    identifier, value = attribute.children()
    kind = dotted(identifier)
    if kind in _KEYWORDS and value.tag in _ENCODINGS:
        text = value.content.decode(_ENCODINGS[value.tag], errors="replace")
        return f"{_KEYWORDS[kind]}={_escaped(text)}"
    return f"{_KEYWORDS.get(kind, kind)}=#{value.encoded.hex()}"


def _escaped(value: str) -> str:
    """Put a backslash before each special character, and before each space or CR at either end."""
    text = _SPECIAL.sub(r"\\\g<0>", value).replace("\0", r"\00")
    content_start = len(text) - len(text.lstrip(_PADDING))
    content_end = len(text.rstrip(_PADDING))
    characters = []
    for position, character in enumerate(text):
        is_content = content_start <= position < content_end
        characters.append(character if is_content else "\\" + character)
    return "".join(characters)
