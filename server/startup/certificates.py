"""Load the broker's TLS certificates from files. Errors never include a key."""

from __future__ import annotations

import os
import re
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from plait.common.der import authority_key_id_of, issuer_of, subject_of, validity_of
from plait.common.times import format_time
from plait.config.settings import Settings, SettingsError
from plait.wire.tls import TlsCodec, explain, load_certificate

_PEM = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_DER_UTC_TIME = 0x17
_HAS_EXPIRED = 10
"""OpenSSL's code for an expired certificate anywhere in a chain."""
_SELF_SIGNED = "none (self-signed)"
VERDICT_S = 30
"""For how long a certificate is taken to stay as valid as it was."""


@dataclass(frozen=True, slots=True)
class Contexts:
    accept: ssl.SSLContext
    dial: ssl.SSLContext | None
    """For outgoing connections to other nodes. None for the certificate of the client ports."""
    check: ssl.SSLContext
    """Verifies the certificate as the other side would. Clients' CAs are unknown, so it trusts the chain."""
    expires_s: float
    """The Unix time at which the certificate expires."""
    issuers: list[str]
    """Identifies the CA of each certificate in the chain."""

    @property
    def expired(self) -> bool:
        return self.expires_s < time.time()

    @property
    def expires(self) -> str:
        return format_time(int(self.expires_s * 1_000), "seconds")


@dataclass(frozen=True, slots=True)
class _Verdict:
    contexts: Contexts
    period: int
    """The time of the handshake, in units of VERDICT_S."""
    refusal: str


class Certificate:
    """A certificate with its key and trusted CAs, as last loaded. Raises SettingsError."""

    def __init__(self, name: str, files: list[str], load: Callable[[], Contexts]) -> None:
        self.name = name
        self.reload_error = ""
        """Why the files cannot be loaded, if they have changed since `contexts` came from them."""
        self._files = [file for file in files if file]
        self._load = load
        self._versions = self._file_versions()
        self.contexts = load()
        self._verdicts: dict[str, _Verdict] = {}  # by host

    def accept_context(self) -> ssl.SSLContext:
        return self.contexts.accept

    def dial_context(self) -> ssl.SSLContext:
        assert self.contexts.dial is not None, "only nodes dial"
        return self.contexts.dial

    def refusal_at(self, host: str) -> str:
        """Return why a connection to `host` would refuse this certificate, or ""."""
        contexts = self.contexts
        period = int(time.time() // VERDICT_S)
        verdict = self._verdicts.get(host)
        if verdict is None or verdict.contexts is not contexts or verdict.period != period:
            verdict = _Verdict(contexts, period, _try_handshake(contexts, host))
            self._verdicts[host] = verdict
        return verdict.refusal

    def reload(self, force: bool) -> bool:
        """Load the files if they changed, and return whether it did. A SettingsError keeps the old contexts."""
        versions = self._file_versions()
        if versions == self._versions and not force:
            return False
        self._versions = versions
        try:
            contexts = self._load()
            if contexts.expired and not self.contexts.expired:
                raise SettingsError(f"the certificate in {self._files[0]} expired at {contexts.expires}")
        except SettingsError as error:
            self.reload_error = str(error)
            raise
        self.contexts = contexts
        self.reload_error = ""
        return True

    def _file_versions(self) -> list[tuple[int, int, int] | None]:
        versions: list[tuple[int, int, int] | None] = []
        for file in self._files:
            try:
                status = os.stat(file)  # follows symlinks, which Kubernetes swaps
                versions.append((status.st_ino, status.st_ctime_ns, status.st_size))
            except OSError:
                versions.append(None)
        return versions


def _try_handshake(contexts: Contexts, host: str) -> str:
    """Connect to the certificate in memory, and return why that fails, or ""."""
    try:
        dialing = TlsCodec(contexts.check, host)
        accepting = TlsCodec(contexts.accept)
        dialing.decrypt(b"")
        # A port for clients may then ask for their certificate, which this side does not have.
        while hello := dialing.encrypt(b""):
            if dialing.established and contexts.dial is None:
                break
            accepting.decrypt(hello)
            dialing.decrypt(accepting.encrypt(b""))
    except ssl.SSLCertVerificationError as error:
        if error.verify_code == _HAS_EXPIRED and not contexts.expired:
            return "the certificate of one of its CAs has expired"
        return error.verify_message.rstrip(".")
    except ssl.SSLError as error:
        return explain(error)
    except ValueError:
        return "that is no valid host name"
    return ""


def client_certificate(settings: Settings) -> Certificate | None:
    """Load the certificate of the client and HTTP ports, if there is one. Raises SettingsError."""
    files = [settings.tls_cert, settings.tls_key, settings.tls_client_ca]
    needs_ca = settings.tls_client_auth or settings.tls_client_user
    if not (any(files) or needs_ca):
        return None
    required = ["tls_cert", "tls_key"]
    if needs_ca:
        required.append("tls_client_ca")
    _require(settings, *required)
    return Certificate("client", files, partial(_load_for_clients, settings))


def peer_certificate(settings: Settings) -> Certificate | None:
    """Load the certificate for connections between nodes, if there is one. Raises SettingsError."""
    files = [settings.peer_tls_cert, settings.peer_tls_key, settings.peer_tls_ca]
    if not any(files) and settings.peer_tls_mode is None:
        return None
    _require(settings, "peer_tls_cert", "peer_tls_key", "peer_tls_ca")
    return Certificate("peer", files, partial(_load_for_peers, settings))


def _require(settings: Settings, *names: str) -> None:
    flags = ["--" + name.replace("_", "-") for name in names]
    for name in names:
        if not getattr(settings, name):
            raise SettingsError(f"setting {name}: required by the other TLS settings; give {', '.join(flags)}")


def _load_for_clients(settings: Settings) -> Contexts:
    context = _context(ssl.PROTOCOL_TLS_SERVER, settings.tls_cert, settings.tls_key, settings.tls_client_ca)
    if settings.tls_client_auth == "optional":
        context.verify_mode = ssl.CERT_OPTIONAL
    _check_separate_cas(settings)
    chain = _read_chain(settings.tls_cert)
    check = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    check.load_verify_locations(cadata=chain[-1])
    check.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return Contexts(context, None, check, _expiry_s(chain[0]), _issuers(chain))


def _load_for_peers(settings: Settings) -> Contexts:
    files = settings.peer_tls_cert, settings.peer_tls_key, settings.peer_tls_ca
    accept = _context(ssl.PROTOCOL_TLS_SERVER, *files)
    dial = _context(ssl.PROTOCOL_TLS_CLIENT, *files)
    _check_separate_cas(settings)
    chain = _read_chain(settings.peer_tls_cert)
    return Contexts(accept, dial, dial, _expiry_s(chain[0]), _issuers(chain))


def _context(protocol: int, certificate: str, key: str, ca: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # a resumed session would skip the certificate check
    try:
        load_certificate(context, certificate, key)
    except OSError as error:
        raise SettingsError(
            f"cannot load the certificate {certificate} with the key {key}: {explain(error)}"
        ) from None
    if ca:
        _trust(context, ca)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # trust an intermediate CA without its root
    return context


def _trust(context: ssl.SSLContext, ca: str) -> ssl.SSLContext:
    try:
        context.load_verify_locations(ca)
    except OSError as error:
        raise SettingsError(f"cannot load the CA certificates in {ca}: {explain(error)}") from None
    return context


def _check_separate_cas(settings: Settings) -> None:
    """Refuse a client CA that is the nodes' CA or is signed by it, because a client could then pass as a node."""
    if not (settings.tls_client_ca and settings.peer_tls_ca):
        return
    of_clients = _trust(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings.tls_client_ca).get_ca_certs()
    of_nodes = _trust(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), settings.peer_tls_ca).get_ca_certs()
    names = [ca["subject"] for ca in of_nodes]
    if any(ca["subject"] in names or ca["issuer"] in names for ca in of_clients):
        raise SettingsError(
            f"setting peer_tls_ca: {settings.peer_tls_ca} also covers a CA in {settings.tls_client_ca}, so a "
            "client certificate could pass as a node; give the nodes a CA of their own, with a different name"
        )


def _read_chain(file: str) -> list[bytes]:
    """Return a file's certificates as DER, which OpenSSL has accepted a moment ago."""
    try:
        with open(file, encoding="ascii", errors="replace") as opened:
            chain = [ssl.PEM_cert_to_DER_cert(text) for text in _PEM.findall(opened.read())]
        _expiry_s(chain[0])
        _issuers(chain)
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=chain[-1])
    except (OSError, ValueError, IndexError):
        raise SettingsError(f"cannot read the expiry time of the certificate in {file}; use PEM format") from None
    return chain


def _expiry_s(certificate: bytes) -> float:
    """Read notAfter (RFC 5280, 4.1). The `ssl` module has no public way to."""
    _, not_after = validity_of(certificate).children()
    text = not_after.content
    century = ""
    if not_after.tag == _DER_UTC_TIME:  # a two-digit year, from 1950 to 2049
        century = "20" if text < b"50" else "19"
    return datetime.strptime(century + text.decode(), "%Y%m%d%H%M%S%z").timestamp()


def _issuers(chain: list[bytes]) -> list[str]:
    """Identify the CA of each certificate. The result is the same with and without the root's own."""
    issued = [certificate for certificate in chain if issuer_of(certificate) != subject_of(certificate)]
    return [_identify_issuer(certificate) for certificate in issued] or [_SELF_SIGNED]


def _identify_issuer(certificate: bytes) -> str:
    """Two CAs can have the same name, so add the start of the key's id."""
    values = [
        attribute.children()[1] for part in issuer_of(certificate).children() for attribute in part.children()
    ]
    name = repr(", ".join(value.content.decode(errors="replace") for value in values))
    key_id = authority_key_id_of(certificate)[:4].hex()
    return f"{name} with key {key_id}" if key_id else name
