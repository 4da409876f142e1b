"""TLS without I/O, shared by the broker and the SDK."""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Any

from plait.wire import Buffer

RECORD_BYTES = 16 * 1024
"""Maximum plaintext in one TLS record."""
CHUNK_BYTES = 4 * RECORD_BYTES
"""Plaintext encrypted at once. OpenSSL's buffer keeps its largest size until the connection closes."""
HANDSHAKE_BYTE = 0x16
"""The first byte of every TLS connection. No protocol that Plait serves starts with it."""

_NOT_TLS = "the other side does not use TLS on this port"
_NO_CERTIFICATE = "the client sent no certificate"
_CAUSES = {
    "WRONG_VERSION_NUMBER": _NOT_TLS,
    "RECORD_LAYER_FAILURE": _NOT_TLS,
    "PACKET_LENGTH_TOO_LONG": _NOT_TLS,
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": _NO_CERTIFICATE,
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "the other side requires a client certificate",
    "TLSV1_ALERT_UNKNOWN_CA": "the other side does not trust the CA of this side's certificate",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "the other side reports that this side's certificate has expired",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the other side rejected this side's certificate, possibly for its host name",
    "UNSUPPORTED_PROTOCOL": "the other side does not support TLS 1.2 or newer",
    "KEY_VALUES_MISMATCH": "the key does not belong to the certificate",
    "NO_CERTIFICATE_OR_CRL_FOUND": "the file has no certificate in PEM format",
}


class TlsCodec:
    """One side of a TLS connection. Methods raise ssl.SSLError, after which `encrypt(b"")` returns the alert."""

    def __init__(self, context: ssl.SSLContext, server_host: str | None = None) -> None:
        """A client passes the `server_host` that the server's certificate must name."""
        self.established = False
        self.ended = False
        """Whether the other side has announced the end of its data."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        is_server = server_host is None
        self._tls = context.wrap_bio(self._incoming, self._outgoing, is_server, server_host)

    def peer_certificate(self) -> dict[str, Any]:
        """Return the fields of the other side's verified certificate, or none."""
        if not self.established:
            return {}
        return self._tls.getpeercert() or {}

    def peer_certificate_der(self) -> bytes:
        if not self.established:
            return b""
        return self._tls.getpeercert(binary_form=True) or b""

    def decrypt(self, data: Buffer) -> bytes:
        """Advance the handshake, and return the plaintext of all complete records."""
        self._incoming.write(data)
        parts = []
        try:
            if not self.established:
                self._tls.do_handshake()
                self.established = True
            while self._incoming.pending and not self.ended:
                parts.append(self._tls.read(RECORD_BYTES))
                self.ended = not parts[-1]  # an empty read means that the other side has ended its data
        except ssl.SSLWantReadError:
            pass  # the rest of the record has not arrived
        except ssl.SSLZeroReturnError:
            self.ended = True
        return b"".join(parts)

    def encrypt(self, data: Buffer) -> bytes:
        """Return the bytes to send: pending handshake messages, then `data`."""
        if len(data) > CHUNK_BYTES:
            view = memoryview(data)
            return b"".join([self.encrypt(view[at : at + CHUNK_BYTES]) for at in range(0, len(view), CHUNK_BYTES)])
        if data:
            self._tls.write(data)
        return self._outgoing.read()

    def end(self) -> bytes:
        """Return the bytes that announce the end of this side's data."""
        with suppress(ssl.SSLError):  # `unwrap` also wants the other side's announcement
            self._tls.unwrap()
        return self._outgoing.read()


def explain(error: OSError) -> str:
    """Describe a failure of the `ssl` module without OpenSSL's codes."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the other side's certificate is not valid: {error.verify_message.rstrip('.')}"
    if not isinstance(error, ssl.SSLError):
        return error.strerror or str(error)
    reason: str | None = getattr(error, "reason", None)
    if not reason:
        return "the data is not in PEM format"
    return _CAUSES.get(reason, reason.lower().replace("_", " "))


def client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """Return a context that verifies servers with `ca_file`, or else with the system's CAs. Raises OSError."""
    context = ssl.create_default_context(cafile=ca_file)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    # Python 3.13 sets this flag. It rejects a CA without a key usage, which is what `openssl req -x509` makes.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def load_certificate(context: ssl.SSLContext, certificate: str, key: str | None) -> None:
    """Load a certificate chain and its key, without prompting for a passphrase. Raises OSError."""

    def refuse() -> bytes:
        raise OSError("the key is encrypted; remove its passphrase with `openssl pkey`")

    context.load_cert_chain(certificate, key, refuse)
