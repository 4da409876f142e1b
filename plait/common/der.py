"""A DER reader for the fields of a certificate (RFC 5280, 4.1) whose raw form `ssl` hides.

OpenSSL has parsed the certificate before. Other input raises IndexError or ValueError.
"""

from __future__ import annotations

from dataclasses import dataclass

_VERSION_TAG = 0xA0
_EXTENSIONS_TAG = 0xA3
_KEY_ID_TAG = 0x80
_AUTHORITY_KEY_ID = "2.5.29.35"
_ISSUER_INDEX = 2
_VALIDITY_INDEX = 3
_SUBJECT_INDEX = 4
_MORE = 0x80
"""Marks a length that has further bytes, or a byte of an object identifier that is not its number's last."""


@dataclass(frozen=True, slots=True)
class Item:
    tag: int
    content: bytes
    encoded: bytes
    """The tag, the length and the content."""

    def children(self) -> list[Item]:
        return read_items(self.content)


def read_items(der: bytes) -> list[Item]:
    """Split DER into its items. Each is a tag byte, a length and the content."""
    items = []
    while der:
        start = 2
        size = der[1]
        if size & _MORE:  # the long form: the low bits say how many bytes the length has
            start += size - _MORE
            size = int.from_bytes(der[2:start])
        end = start + size
        items.append(Item(der[0], der[start:end], der[:end]))
        der = der[end:]
    return items


def issuer_of(certificate: bytes) -> Item:
    return _signed_fields(certificate)[_ISSUER_INDEX]


def validity_of(certificate: bytes) -> Item:
    return _signed_fields(certificate)[_VALIDITY_INDEX]


def subject_of(certificate: bytes) -> Item:
    return _signed_fields(certificate)[_SUBJECT_INDEX]


def authority_key_id_of(certificate: bytes) -> bytes:
    """Return the id of the key that has signed a certificate, or b"" if the certificate does not say."""
    last_field = _signed_fields(certificate)[-1]
    if last_field.tag != _EXTENSIONS_TAG:
        return b""
    for extension in last_field.children()[0].children():
        identifier, *_, value = extension.children()
        if dotted(identifier) == _AUTHORITY_KEY_ID:
            parts = value.children()[0].children()
            return next((part.content for part in parts if part.tag == _KEY_ID_TAG), b"")
    return b""


def dotted(identifier: Item) -> str:
    """Return an object identifier in the form 2.5.4.3."""
    numbers = []
    number = 0
    for byte in identifier.content:
        number = (number << 7) | (byte & ~_MORE)
        if not byte & _MORE:
            numbers.append(number)
            number = 0
    root = min(numbers[0] // 40, 2)  # the first two parts are stored together, as 40 * first + second
    return ".".join(map(str, [root, numbers[0] - 40 * root, *numbers[1:]]))


def _signed_fields(certificate: bytes) -> list[Item]:
    """Return the serial number, signature algorithm, issuer, validity, subject and later fields."""
    whole = read_items(certificate)[0]
    signed = whole.children()[0]  # the signature's algorithm and the signature follow it
    return [field for field in signed.children() if field.tag != _VERSION_TAG]
