"""The address, login and TLS settings of another broker, or of one of Plait's gateways."""

from __future__ import annotations

import re
import ssl
from dataclasses import dataclass, field
from typing import Literal, NamedTuple
from urllib.parse import parse_qsl, quote, unquote

from plait.wire.addresses import join_address
from plait.wire.errors import BadRequest
from plait.wire.tls import client_context, explain, load_certificate

ProtocolName = Literal["kafka", "amqp", "redis", "sqs"]


class Scheme(NamedTuple):
    protocol: ProtocolName
    has_tls: bool
    port: int


SCHEMES = {
    "kafka": Scheme("kafka", False, 9092),
    "kafkas": Scheme("kafka", True, 9093),
    "amqp": Scheme("amqp", False, 5672),
    "amqps": Scheme("amqp", True, 5671),
    "redis": Scheme("redis", False, 6379),
    "rediss": Scheme("redis", True, 6379),
    "http": Scheme("sqs", False, 80),
    "https": Scheme("sqs", True, 443),
}
_SCHEME_NAMES = {(scheme.protocol, scheme.has_tls): name for name, scheme in SCHEMES.items()}
_URL = re.compile(
    r"(?P<scheme>[a-zA-Z]+)://"
    r"(?:(?P<login>[^/?]*)@)?"
    r"(?P<hosts>[^/?@]+)"
    r"(?P<path>/[^?@]*)?"
    r"(?:\?(?P<query>[^@]*))?"
)
_HOST = re.compile(r"(?:\[(?P<ipv6>[0-9a-fA-F:.]+)\]|(?P<name>[\w.-]+))(?::(?P<port>[0-9]{1,5}))?")
_SECRET_OPTION = re.compile(r"password|secret|token$|jaas|key\.pem")


@dataclass(frozen=True)
class Endpoint:
    protocol: ProtocolName
    hosts: list[tuple[str, int]]
    has_tls: bool = False
    path: str = ""
    """The virtual host or the database."""
    user: str = ""
    password: str = field(default="", repr=False)
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    options: dict[str, str] = field(default_factory=dict, repr=False)
    """Further settings, as the protocol's client names them."""

    @property
    def addresses(self) -> str:
        return ",".join(join_address(*host) for host in self.hosts)

    @property
    def url(self) -> str:
        """The URL without the login and the options, which is safe to show."""
        scheme = _SCHEME_NAMES[self.protocol, self.has_tls]
        path = "/" + quote(self.path, safe="") if self.path else ""
        return f"{scheme}://{self.addresses}{path}"

    def without_secrets(self, text: str) -> str:
        """Mask the password and secret options in a text. A client library's error may quote them."""
        secrets = [value for name, value in self.options.items() if _SECRET_OPTION.search(name)]
        for secret in filter(None, [self.password, *secrets]):
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)
        return text

    def tls_context(self) -> ssl.SSLContext:
        try:
            context = client_context(self.tls_ca)
            if self.tls_cert:
                load_certificate(context, self.tls_cert, self.tls_key)
        except OSError as error:
            hint = (
                "; without --tls-key, --tls-cert must include the key"
                if self.tls_cert and not self.tls_key
                else ""
            )
            raise BadRequest(f"cannot load the TLS files for {self.url}: {explain(error)}{hint}") from None
        return context


def parse_endpoint(url: str) -> Endpoint:
    """Parse a broker's URL.

    Raises BadRequest, which quotes nothing, because any part of a mistyped URL may be a password.
    """
    parts = _URL.fullmatch(url.strip())
    scheme = SCHEMES.get(parts["scheme"].lower()) if parts else None
    if parts is None or scheme is None:
        raise _invalid()
    hosts = []
    for text in parts["hosts"].split(","):
        host = _HOST.fullmatch(text)
        if host is None or int(host["port"] or 0) > 65_535:
            raise _invalid()
        hosts.append((host["ipv6"] or host["name"], int(host["port"] or scheme.port)))
    path = unquote((parts["path"] or "").removeprefix("/"))
    if path and scheme.protocol in ("kafka", "sqs"):
        raise BadRequest("this URL takes no path; give the broker's address, and choose names with --only")
    if path and scheme.protocol == "redis" and not (path.isascii() and path.isdigit()):
        raise BadRequest("the path of a Redis URL is the number of a database; choose keys with --only")
    if len(hosts) > 1 and scheme.protocol in ("redis", "sqs"):
        raise BadRequest("only Kafka and AMQP URLs can list several hosts")
    user, _, password = (parts["login"] or "").partition(":")
    query = (parts["query"] or "").replace("+", "%2B")  # a + in a password is no space, as it would be in a form
    options = dict(parse_qsl(query))
    return Endpoint(
        scheme.protocol, hosts, scheme.has_tls, path, unquote(user), unquote(password), options=options
    )


def _invalid() -> BadRequest:
    return BadRequest(
        "expected a URL such as kafka://HOST:9092, amqp://USER:PASSWORD@HOST/VHOST, redis://HOST/0 or "
        "https://sqs.REGION.amazonaws.com; write /, ? and @ within a part as %2F, %3F and %40"
    )
