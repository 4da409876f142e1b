"""TLS for the client: the context from arguments and variables, and a stream that encrypts."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address

import anyio

from plait.client.network.address import SCHEME, TLS_SCHEME, Target
from plait.client.network.environment import ClientEnvironment, Stream
from plait.client.network.sockets import RECEIVE_BYTES_MAX
from plait.config.paths import expand_home
from plait.wire.addresses import join_address
from plait.wire.errors import BadRequest, TlsFailed
from plait.wire.tls import TlsCodec, client_context, explain, load_certificate

FilePath = str | os.PathLike[str]

_FIXES = {
    "not use TLS": f"Connect with {SCHEME}, or start the broker with --tls-cert.",
    "expired": "Renew the certificate.",
    "mismatch": "Connect with a name that the certificate lists, or add this one to it.",
    "is not valid": "Set PLAIT_TLS_CA or `tls_ca` to the CA that signed the broker's certificate.",
    "certificate": "Set PLAIT_TLS_CLIENT_CERT or `tls_cert` to a certificate that the broker trusts.",
}
"""Maps words in the text of a TLS failure to the advice that is added to it. The first match applies."""


def tls_context(
    scheme: str, ca: FilePath | None, cert: FilePath | None, key: FilePath | None, context: ssl.SSLContext | None
) -> ssl.SSLContext | None:
    """Return the context for the TLS arguments of `connect`, or None for plaintext. Raises BadRequest.

    `scheme` is empty if the address has none. Any TLS argument then turns TLS on.
    """
    if scheme != TLS_SCHEME and not (ca or cert or key or context):
        return None
    if scheme == SCHEME:
        raise BadRequest(f"TLS arguments were given for a {SCHEME} address, which is plaintext: use {TLS_SCHEME}.")
    if context is not None:
        if ca or cert or key:
            raise BadRequest("Give either `ssl_context` or `tls_ca`, `tls_cert` and `tls_key`, not both.")
        if not isinstance(context, ssl.SSLContext) or context.protocol == ssl.PROTOCOL_TLS_SERVER:
            raise BadRequest("`ssl_context` must be a client context, as from ssl.create_default_context().")
        return context
    ca = ca or os.environ.get("PLAIT_TLS_CA") or None
    if not (cert or key):
        cert = os.environ.get("PLAIT_TLS_CLIENT_CERT")
        key = os.environ.get("PLAIT_TLS_CLIENT_KEY")
    ca, cert, key = (expand_home(os.fspath(path)) if path else None for path in (ca, cert, key))
    if key and not cert:
        raise BadRequest(f"The key {key} has no certificate: set `tls_cert` or PLAIT_TLS_CLIENT_CERT too.")
    try:
        context = client_context(ca)
    except OSError as error:
        raise BadRequest(f"Cannot load the CA in {ca} (`tls_ca` or PLAIT_TLS_CA): {explain(error)}.") from None
    if cert:
        try:
            load_certificate(context, os.fspath(cert), os.fspath(key) if key else None)
        except OSError as error:
            raise BadRequest(
                f"Cannot load the certificate {cert} with the key {key or cert}: {explain(error)}."
            ) from None
    return context


def default_scheme(target: Target) -> str:
    """Return an address's scheme. Without one, a TLS variable turns TLS on, except for this machine's brokers."""
    has_variable = os.environ.get("PLAIT_TLS_CA") or os.environ.get("PLAIT_TLS_CLIENT_CERT")
    if not target.scheme and has_variable and not all(_is_loopback(host) for host, _ in target.addresses):
        return TLS_SCHEME
    return target.scheme


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def with_tls(environment: ClientEnvironment, context: ssl.SSLContext | None) -> ClientEnvironment:
    """Make every connection use `context`, so that no redirect or leader hint can lead to plaintext."""
    if context is None:
        return environment

    async def connect(host: str, port: int) -> Stream:
        codec = TlsCodec(context, host)
        return TlsStream(await environment.connect(host, port), codec, join_address(host, port))

    return replace(environment, connect=connect)


class TlsStream:
    """A `Stream` that runs the TLS handshake in its first `send`. Also raises TlsFailed."""

    def __init__(self, inner: Stream, codec: TlsCodec, address: str) -> None:
        self.inner = inner
        self._codec = codec
        self._address = address

    async def receive(self, max_bytes: int = RECEIVE_BYTES_MAX) -> bytes:
        """Return the plaintext of whole TLS records, which may exceed `max_bytes` by the size of one record."""
        data = b""
        while not data:
            data = self.decrypt(await self.inner.receive(max_bytes))
        return data

    async def send(self, item: bytes, /) -> None:
        received = b""
        while not self._codec.established:
            try:
                # Decrypting advances the handshake, and `encrypt(b"")` returns the handshake bytes to send.
                self.decrypt(received)
            finally:  # also after a failure: the bytes are then a TLS alert, which tells the broker why
                if reply := self._codec.encrypt(b""):
                    with suppress(anyio.BrokenResourceError):  # the next read reports it
                        await self.inner.send(reply)
            if not self._codec.established:
                received = await self.inner.receive(RECEIVE_BYTES_MAX)
        await self.inner.send(self.encrypt(item))

    async def aclose(self) -> None:
        await self.inner.aclose()

    def encrypt(self, data: bytes) -> bytes:
        try:
            return self._codec.encrypt(data)
        except ssl.SSLError as error:
            raise anyio.BrokenResourceError from error

    def decrypt(self, data: bytes) -> bytes:
        try:
            return self._codec.decrypt(data)
        except ssl.SSLError as error:
            cause = explain(error)
            fix = next((fix for words, fix in _FIXES.items() if words in cause), "See the broker's log.")
            raise TlsFailed(f"TLS with {self._address} failed: {cause}. {fix}") from error
