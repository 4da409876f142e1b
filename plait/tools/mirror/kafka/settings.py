"""Turns a URL and a client's properties file, for Java or librdkafka, into connection settings."""

from __future__ import annotations

import re
from pathlib import Path

from plait.common.text import decode_text
from plait.tools.mirror.endpoint import Endpoint
from plait.wire.errors import BadRequest

_CONNECTION_PREFIXES = (
    "security.",
    "sasl.",
    "ssl.",
    "enable.ssl.",
    "enable.sasl.",
    "client.id",
    "client.rack",
    "socket.",
)
"""Only these settings are taken from the file. A producer's or consumer's other settings do not suit a mirror."""
_JAVA_ONLY = (
    "ssl.protocol",
    "ssl.enabled.protocols",
    "ssl.truststore.password",
    "ssl.keystore.type",
    "sasl.login.callback.handler.class",
)
_JAAS_SETTINGS = {
    "username": "sasl.username",
    "password": "sasl.password",
    "clientId": "sasl.oauthbearer.client.id",
    "clientSecret": "sasl.oauthbearer.client.secret",
    "scope": "sasl.oauthbearer.scope",
}
_JAAS_EXTENSION = "extension_"
_TOKEN_URL = "sasl.oauthbearer.token.endpoint.url"
_PROPERTY = re.compile(r"\s*([^#!\s=:]+)\s*[=:\s]\s*(.*?)\s*")
"""Matches `name=value`, `name: value` or `name value`, but no comment."""
_JAAS_FIELD = re.compile(r"""\b(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s;]+))""")
"""Matches `name=value`, where the value is in double quotes, in single quotes, or bare."""


def read_properties(path: str) -> dict[str, str]:
    try:
        text = decode_text(Path(path).read_bytes())
    except OSError as error:
        raise BadRequest(f"cannot read {path}: {error.strerror}") from None
    except UnicodeDecodeError:  # the exception holds the file's passwords
        raise BadRequest(f"{path} is not text in UTF-8; save it as UTF-8") from None
    # A final backslash continues a line. Java would take a space after it as an escape, which nobody means.
    lines = re.sub(r"\\[ \t]*\r?\n[ \t]*", "", text).splitlines()
    properties = {}
    for line in lines:
        if match := _PROPERTY.fullmatch(line):
            name, value = match.groups()
            if name.startswith(_CONNECTION_PREFIXES):
                properties[name] = _without_quotes(name, value, path)
    return _from_java(properties)


def _without_quotes(name: str, value: str, path: str) -> str:
    """Java keeps quotes, but only a secret can begin and end with one on purpose."""
    if len(value) < 2 or value[0] not in "\"'" or value[-1] != value[0]:
        return value
    if name.endswith(("password", "secret")) and name not in _JAVA_ONLY:
        raise BadRequest(
            f"{path} has quotes around the value of {name}, which would be part of it; remove them. "
            "If they belong to a SASL password, pass that with --password-file"
        )
    return value[1:-1]


def _unescape(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text)


def _from_jaas(jaas: str) -> dict[str, str]:
    settings = {}
    extensions = []
    for name, double_quoted, single_quoted, bare in _JAAS_FIELD.findall(jaas):
        value = _unescape(double_quoted or single_quoted or bare)
        if name in _JAAS_SETTINGS:
            settings[_JAAS_SETTINGS[name]] = value
        elif name.startswith(_JAAS_EXTENSION):
            extensions.append(f"{name.removeprefix(_JAAS_EXTENSION)}={value}")
    if extensions:
        settings["sasl.oauthbearer.extensions"] = ",".join(extensions)
    return settings


def _from_java(properties: dict[str, str]) -> dict[str, str]:
    """Translate the Java client's properties to librdkafka's."""
    # The JAAS text is escaped twice: as a value in a properties file, and again inside its own quotes.
    jaas = _unescape(properties.pop("sasl.jaas.config", ""))
    properties |= _from_jaas(jaas)
    store_type = properties.pop("ssl.truststore.type", "")
    if store_type.upper() not in ("", "PEM", "JKS", "JCEKS", "PKCS12", "BCFKS"):
        raise BadRequest(f"ssl.truststore.type is {store_type!a:.60}; write PEM for a file of certificates")
    if store_type.upper() == "PEM" and "ssl.truststore.location" in properties:
        properties["ssl.ca.location"] = properties.pop("ssl.truststore.location")
    if properties.get("ssl.keystore.type", "").upper() == "PEM" and "ssl.keystore.location" in properties:
        # A PEM keystore is one file with both the key and the certificate.
        properties["ssl.key.location"] = properties.pop("ssl.keystore.location")
        properties["ssl.certificate.location"] = properties["ssl.key.location"]
    if properties.get("ssl.endpoint.identification.algorithm") == "":  # Java's way to skip the host name check
        properties["ssl.endpoint.identification.algorithm"] = "none"
    return {name: value for name, value in properties.items() if name not in _JAVA_ONLY}


def connection_settings(endpoint: Endpoint) -> dict[str, str]:
    settings = {"client.id": "plait-mirror", **endpoint.options}
    # `_from_java` has renamed this setting for a PEM file, so what is left is a truststore in a Java format.
    java_truststore = settings.pop("ssl.truststore.location", "")
    if java_truststore and not endpoint.tls_ca:
        raise BadRequest(
            "a Java truststore cannot be read; export it with `keytool -list -rfc`, and pass --tls-ca"
        )
    given = {
        "sasl.username": endpoint.user,
        "sasl.password": endpoint.password,
        "ssl.ca.location": endpoint.tls_ca,
        "ssl.certificate.location": endpoint.tls_cert,
        "ssl.key.location": endpoint.tls_key or endpoint.tls_cert,
    }
    settings |= {name: value for name, value in given.items() if value}
    protocol = settings.get("security.protocol", "").upper()
    transport = "SSL" if endpoint.has_tls or endpoint.tls_ca or protocol.endswith("SSL") else "PLAINTEXT"
    has_login = "sasl.username" in settings or protocol.startswith("SASL")
    settings["security.protocol"] = f"SASL_{transport}" if has_login else transport
    # librdkafka takes this setting under two names, with and without the final "s".
    if has_login and "sasl.mechanisms" not in settings:
        settings.setdefault("sasl.mechanism", "PLAIN")
    if "AWS_MSK_IAM" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms")):
        raise BadRequest(
            "Amazon MSK's IAM login is not supported; turn on SCRAM or TLS certificates for the mirror"
        )
    if "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms")):
        _choose_token_source(settings)
    return settings


def _choose_token_source(settings: dict[str, str]) -> None:
    """Make sure that OAUTHBEARER can get a token. Otherwise librdkafka would wait for one and report nothing."""
    if _TOKEN_URL in settings:
        settings.setdefault("sasl.oauthbearer.method", "oidc")
    elif "sasl.oauthbearer.config" not in settings:
        raise BadRequest(
            f"OAUTHBEARER needs {_TOKEN_URL} and a client's id and secret; Java login classes cannot run"
        )
